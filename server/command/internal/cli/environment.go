package cli

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// BindEnvironment assigns an environment variable to each flag in the set, such as PERMITD_TLS_CERT to --tls-cert. The
// name is kept as the only value of the flag's annotation "environment", where ReadEnvironment finds it.
func BindEnvironment(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		name := "PERMITD_" + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
		f.Annotations = map[string][]string{"environment": {name}}
		f.Usage += " ($" + name + ")"
	})
}

// CheckEnvironment returns an error for an unknown PERMITD_ variable. With a mistyped PERMITD_REDIS, a server would use
// its embedded store, and grant permits that the rest of the cluster does not count.
func CheckEnvironment(root *cobra.Command) error {
	var known []string
	for _, cmd := range append(root.Commands(), root) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) { known = append(known, f.Annotations["environment"]...) })
	}
	for _, pair := range os.Environ() {
		name, _, _ := strings.Cut(pair, "=")
		setByOthers := kubernetesVariable.MatchString(name) || JobVariable.MatchString(pair)
		if strings.HasPrefix(name, "PERMITD_") && !slices.Contains(known, name) && !setByOthers {
			return Misconfigured("unknown variable %s: it is misspelt or no longer exists, so unset it, or see --help",
				name)
		}
	}
	return nil
}

// JobVariable matches the NAME=value pairs that permitd run gives to its command.
var JobVariable = regexp.MustCompile(`^PERMITD_(FENCE|HOLDER|LEASE_IDS|REPORT|(SEMAPHORE|SLOTS?|SLOT_NAMES?)(_\d+)?)=`)

// kubernetesVariable matches the variables that Kubernetes sets in a pod if a service is called permitd.
var kubernetesVariable = regexp.MustCompile(`_(SERVICE_HOST|(SERVICE_)?PORT(_.*)?)$`)

// ReadEnvironment sets the flags that were not given from their environment variables.
func ReadEnvironment(flags *pflag.FlagSet) (err error) {
	flags.VisitAll(func(f *pflag.Flag) {
		variable := f.Annotations["environment"]
		if variable == nil || f.Changed || err != nil {
			return
		}
		if value := os.Getenv(variable[0]); value != "" {
			if setErr := flags.Set(f.Name, value); setErr != nil {
				err = fmt.Errorf("%s: %w", variable[0], setErr)
			}
		}
	})
	return err
}
