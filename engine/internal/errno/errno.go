// Package errno lets code test for errors such as a refused connection in the same way on Unix and Windows. Go defines
// syscall.ECONNREFUSED and its like on Windows too, but Windows never returns them.
package errno

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"syscall"
)

// Of returns the first system error in err's chain, or 0 if there is none.
func Of(err error) syscall.Errno {
	native, _ := errors.AsType[syscall.Errno](err)
	return cmp.Or(unixNames[native], native)
}

// Mentioned reports whether err has the text of one of these errors. It is for libraries that do not wrap their errors.
func Mentioned(err error, names ...syscall.Errno) bool {
	for native, name := range unixNames {
		if slices.Contains(names, name) && strings.Contains(err.Error(), native.Error()) {
			return true
		}
	}
	return slices.ContainsFunc(names, func(name syscall.Errno) bool {
		return strings.Contains(err.Error(), name.Error())
	})
}
