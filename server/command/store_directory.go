package command

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"github.com/permitd/permitd/engine/localnode"
	"github.com/permitd/permitd/server/internal/cmdline"
	"github.com/permitd/permitd/server/internal/format1"
)

// The systemd unit and the image keep their store in dataDefault, one level below /var/lib/permitd and /data. Someone
// who confuses the two levels would get a second store, which grants the same permits again.
const dataDefault = "./permitd-data"

func hasStore(dir string) bool {
	_, err := os.Stat(localnode.Path(dir))
	return err == nil || format1.InDirectory(dir)
}

func sameStore(a, b string) bool {
	first, _ := os.Stat(localnode.Path(a)) // A missing file is not the same as any.
	second, _ := os.Stat(localnode.Path(b))
	return os.SameFile(first, second)
}

// checkDataDirectory is checkSecondStore for --data. Unless that flag is given, it also looks at the working directory.
func (s *storeOptions) checkDataDirectory(warn func(string)) error {
	if len(s.redis) > 0 || s.data == inMemory {
		return nil
	}
	dir := cmp.Or(s.data, dataDefault)
	if !s.dataGiven {
		if err := checkSecondStore("PERMITD_DATA=", dir, ".", warn); err != nil {
			return err
		}
	}
	return checkSecondStore("--data ", dir, filepath.Join(dir, dataDefault), warn)
}

// checkSecondStore refuses to create a store in dir if other has one, and warns if both have one. setting is what a
// user writes before a path to choose it.
func checkSecondStore(setting, dir, other string, warn func(string)) error {
	if !hasStore(other) || sameStore(dir, other) {
		return nil
	}
	if absolute, err := filepath.Abs(other); err == nil { // A service's log does not show its working directory.
		other = absolute
	}
	setting += cmdline.Quote(other)
	if !hasStore(dir) {
		return misconfigured("%s has no store, but %s has one: use it with %s, "+
			"or name another directory for a new store", dir, other, setting)
	}
	warn(fmt.Sprintf("there are two stores, and the one in %s is used. If you mean the other, choose it with %s. "+
		"Move the files of the unused store away", dir, setting))
	return nil
}
