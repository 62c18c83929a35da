package declare

import (
	"errors"

	"github.com/permitd/permitd/server/command/internal/cli"
)

// WithExitCode gives an error of an import its exit code.
func WithExitCode(err error) error {
	problems, ok := errors.AsType[*Problems](err)
	switch {
	case !ok:
		return cli.WithExitCode(err)
	case problems.Failure != nil:
		return cli.ExitWith(cli.ExitCode(cli.WithExitCode(problems.Failure)), err)
	}
	return cli.ExitWith(cli.ExitData, err)
}
