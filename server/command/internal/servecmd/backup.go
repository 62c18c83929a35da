package servecmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

const backupTimeout = 10 * time.Minute

// NewBackup returns the command permitd backup.
func NewBackup() *cobra.Command {
	r := &cli.Remote{}
	cmd := &cobra.Command{
		Use:   "backup FILE",
		Short: "Save a consistent copy of a running cluster, for permitd restore",
		Long: "Saves all of the cluster's data to FILE, or to standard output for -. " +
			"An earlier backup is replaced only by a complete one.\n" +
			"The file has the signing secret: keep it private. " +
			"The token must be in the tokens file, with the scope operate on all semaphores.",
		Example: "  permitd backup permitd.backup",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			path := args[0]
			out := cmd.OutOrStdout()
			if path == "" || (path == "-" && cli.IsTerminal(out)) {
				return errors.New("name a FILE for the backup, or use - and redirect the output")
			}
			var backup []byte
			err := r.CallServer(cmd, backupTimeout, func(ctx context.Context, c *client.Client) (err error) {
				backup, err = c.Backup(ctx)
				return err
			})
			if err != nil {
				return err
			}
			if _, err := quorum.ReadBackup(bytes.NewReader(backup)); err != nil {
				return cli.ExitWith(cli.ExitUnavailable, fmt.Errorf("invalid response from the server: %w", err))
			}
			if path == "-" {
				_, err = out.Write(backup)
			} else if err = saveBackup(path, backup); err == nil {
				fmt.Fprintf(out, "saved %s, %d bytes; it has the signing secret, so keep it private\n",
					path, len(backup))
			}
			if err != nil { // A PathError lets cli.ExplainPermission name the path.
				return cli.Misconfigured("%w", &os.PathError{Op: "cannot save", Path: path, Err: err})
			}
			return nil
		},
	}
	r.AddConnectionFlags(cmd)
	return cmd
}

// saveBackup writes a file that only its owner can read, in one step. It replaces no other kind of file, such as the
// store itself.
func saveBackup(path string, backup []byte) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if info, err := os.Stat(path); err == nil {
		if !info.Mode().IsRegular() {
			return errors.New("it is not a regular file: name one, or - for standard output")
		}
		if _, err := readBackupFile(path); info.Size() > 0 && errors.Is(err, quorum.ErrNotBackup) {
			return errors.New("it exists and is not a backup: choose another name")
		}
	}
	temp, err := os.CreateTemp(filepath.Dir(path), ".permitd-backup-")
	if err != nil {
		// Unwrapping hides the temporary name.
		return cmp.Or(errors.Unwrap(err), err)
	}
	defer func() { _ = os.Remove(temp.Name()) }()
	_, err = temp.Write(backup)
	if err := cmp.Or(err, temp.Sync(), temp.Close()); err != nil {
		return err
	}
	return os.Rename(temp.Name(), path)
}
