package admincmd

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/auth"
)

// NewToken returns the command permitd token, with its subcommands.
func NewToken() *cobra.Command {
	cmd := &cobra.Command{Use: "token", Short: "Create access tokens, or revoke all signed ones"}
	cmd.AddCommand(newTokenNew(), newRotateSecret())
	return cmd
}

// tokenEntry is an entry of the file that serve --tokens reads.
type tokenEntry struct {
	Name       string   `yaml:"name"`
	SHA256     string   `yaml:"sha256"`
	Scopes     []string `yaml:"scopes,flow"`
	Semaphores []string `yaml:"semaphores,flow,omitempty"`
}

func newTokenNew() *cobra.Command {
	r := &cli.Remote{}
	var ttl time.Duration
	var scopes []string
	var semaphores []string
	cmd := &cobra.Command{
		Use:   "new [USER]",
		Short: "Make a token for the server's tokens file, or with --ttl a short-lived signed token",
		Long: `With a USER, makes a token for the file that permitd serve --tokens reads: prints the entry, and the token to stderr. The file has
only its hash. With --ttl, asks a server for a signed token that needs no entry and is valid for that long, at most a day.`,
		Example: "  permitd token new anna --scopes lease,read >> tokens.yaml\n" +
			"  permitd token new --ttl 10m --semaphores 'ci/*'",
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			wantsEntry, wantsSigned := len(args) == 1, ttl > 0
			if wantsEntry == wantsSigned {
				return errors.New("give a USER for an entry of the tokens file, or --ttl for a signed token")
			}
			// An empty list may come from an unset shell variable, and would give access to all semaphores.
			if cmd.Flags().Changed("semaphores") && len(semaphores) == 0 {
				return errors.New("--semaphores is empty: name at least one, or omit the flag to allow all semaphores")
			}
			if wantsSigned {
				return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
					t, err := c.NewToken(ctx, semaphores, scopes, ttl)
					if err != nil {
						return err
					}
					fmt.Fprintln(cmd.OutOrStdout(), t.Token)
					return nil
				})
			}
			return printNewToken(cmd, tokenEntry{Name: args[0], Scopes: scopes, Semaphores: semaphores})
		},
	}
	cmd.Flags().StringSliceVar(&scopes, "scopes", []string{"lease"},
		"lease (take permits), read (view state), operate (change and break)")
	cmd.Flags().StringSliceVar(&semaphores, "semaphores", nil,
		"semaphores it may access; * is a wildcard (default: all)")
	cmd.Flags().DurationVar(&ttl, "ttl", 0, "create a signed token that expires after this time")
	r.AddConnectionFlags(cmd)
	return cmd
}

// printNewToken makes a random token. It prints the entry with that token's hash to stdout, and the token to stderr.
func printNewToken(cmd *cobra.Command, entry tokenEntry) error {
	token := rand.Text()
	entry.SHA256 = fmt.Sprintf("%x", sha256.Sum256([]byte(token)))
	text, err := yaml.Marshal([]tokenEntry{entry})
	if err != nil {
		return err
	}
	_, err = server.ReadTokens(text) // This checks that a server would accept the entry.
	if invalid, ok := errors.AsType[*auth.EntryError](err); ok {
		return invalid.Err // The user has written no file, so a line number would confuse.
	}
	if err != nil {
		return err
	}
	_, err = cmd.OutOrStdout().Write(text)
	if cli.IsTerminal(cmd.ErrOrStderr()) {
		fmt.Fprint(cmd.ErrOrStderr(), "The token, which is shown only now: ")
	}
	// Redirected to a file, the token stands alone, as --token-file needs it.
	fmt.Fprintln(cmd.ErrOrStderr(), token)
	return err
}

func newRotateSecret() *cobra.Command {
	r := &cli.Remote{}
	var yes bool
	cmd := &cobra.Command{
		Use:     "rotate-secret",
		Short:   "Replace the signing secret after a leak: all signed tokens end, and lease strings stay valid",
		Example: "  permitd token rotate-secret",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			const risk = "All signed tokens will stop working, and so will the jobs that connect with one."
			if err := cli.Confirm(cmd, yes, risk, "Replace the signing secret?"); err != nil {
				return err
			}
			return r.CallServer(cmd, cli.UploadTimeout, func(ctx context.Context, c *client.Client) error {
				if err := c.RotateSecret(ctx); err != nil {
					return err
				}
				fmt.Fprintln(cmd.OutOrStdout(),
					"replaced: all signed tokens have ended. Take a new backup, since a restore brings its secret back")
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask")
	r.AddConnectionFlags(cmd)
	return cmd
}
