package cli

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/pflag"
)

// An empty value usually comes from an unset variable of a script. Most flags then only get a warning. But a server
// must not run without a setting that protects it or chooses its store. So an empty flag is refused wherever its
// default is less safe or another store, also by proxy, move and restore. Of the variables, only an empty PERMITD_REDIS
// or PERMITD_TOKENS is refused, since the server would grant from its own store, or to everybody.

// RefuseEmptyFlags returns an error for each of the named flags that was given an empty value. An empty variable counts
// as unset, because charts pass optional settings in that way. Names that the command lacks are ignored.
func RefuseEmptyFlags(flags *pflag.FlagSet, names ...string) (err error) {
	for _, name := range names {
		if IsEmptyFlag(flags, name) {
			err = errors.Join(err, fmt.Errorf("--%s is empty: give it a value, or leave it out", name))
		}
	}
	return err
}

// IsEmptyFlag reports whether a flag was given an empty value, or a list with an empty item.
func IsEmptyFlag(flags *pflag.FlagSet, name string) bool {
	if !flags.Changed(name) {
		return false
	}
	value := flags.Lookup(name).Value
	if list, ok := value.(pflag.SliceValue); ok {
		return len(list.GetSlice()) == 0 || slices.Contains(list.GetSlice(), "")
	}
	return value.String() == ""
}

// IsEmptyVariable reports whether a flag was not given, and its environment variable is set but empty.
func IsEmptyVariable(flags *pflag.FlagSet, name string) bool {
	value, isSet := os.LookupEnv(flags.Lookup(name).Annotations["environment"][0])
	return isSet && value == "" && !flags.Changed(name)
}
