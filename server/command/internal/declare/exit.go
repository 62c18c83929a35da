package declare

import (
	"errors"
	"fmt"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// WithExitCode gives an error of an import its exit code, and advice if a change went unanswered.
func WithExitCode(err error) error {
	if errors.Is(err, client.ErrMayBeApplied) {
		err = fmt.Errorf("%w\nrepeating the import is safe, because it makes that check itself", err)
	}
	problems, ok := errors.AsType[*Problems](err)
	switch {
	case !ok:
		return cli.WithExitCode(err)
	case problems.Failure != nil:
		return cli.ExitWith(cli.ExitCode(cli.WithExitCode(problems.Failure)), err)
	}
	return cli.ExitWith(cli.ExitData, err)
}
