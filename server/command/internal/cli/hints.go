package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/cmdline"
	"github.com/permitd/permitd/server/internal/parse"
)

// ErrorText returns the text of a command's error. It hides passwords, and adds advice on what to do if the error has
// none. args is the whole command line.
func ErrorText(cmd *cobra.Command, args []string, err error) string {
	text := redact(mistakeText(cmd, args, err))
	if p, ok := errors.AsType[*client.Problem](err); ok && p.HeldBy.ID != "" {
		return text + "\n" + heldByLine(p.HeldBy)
	}
	if isUntrustedCertificate(err) && cmd.Flag("ca") != nil {
		return text + "; pass the CA certificate with --ca or PERMITD_CA"
	}
	if refusedBy(err) != "" {
		text = strings.TrimPrefix(text, "no answer in time: ")
	}
	if refusedBy(err) == ListenDefault {
		return text + "\n" + serveHint
	}
	// A semaphore with only a rate has the limit LimitMax. In the error of an import, that number would puzzle people.
	if IsTerminal(cmd.ErrOrStderr()) {
		return strings.ReplaceAll(text, fmt.Sprint("the limit stays ", semaphore.LimitMax), "the limit stays as it is")
	}
	return text
}

// isUntrustedCertificate reports whether a certificate was refused for another reason than its dates or its host. On
// macOS, the error for an unknown CA need not be an x509.UnknownAuthorityError.
func isUntrustedCertificate(err error) bool {
	_, refused := errors.AsType[*tls.CertificateVerificationError](err)
	_, wrongHost := errors.AsType[x509.HostnameError](err)
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	expired := isInvalid && invalid.Reason == x509.Expired
	return refused && !wrongHost && !expired
}

// heldByLine says who holds the permits that a request did not get. It escapes the holder's name, in which a newline
// could otherwise fake a line of output.
func heldByLine(lease client.HeldBy) string {
	name := parse.Printable(cmp.Or(lease.Holder, lease.Principal))
	line := fmt.Sprintf("held by %s for %s", name, parse.FormatAge(Millis(lease.AgeMS)))
	if lease.Uncollected {
		line += " (uncollected)"
	}
	return line
}

// urlLogin matches the user and password of a URL, but not the redis://[[user]:password@] of our own advice.
var urlLogin = regexp.MustCompile(`://[^\s\[]\S*@`)

var sentinelPassword = regexp.MustCompile(`(sentinel_password=)[^\s…]+`)

// redact hides logins in an error. Libraries quote what they reject, such as a URL that was passed in the wrong place.
func redact(text string) string {
	text = sentinelPassword.ReplaceAllString(text, "$1***")
	return urlLogin.ReplaceAllStringFunc(text, func(login string) string {
		// This placeholder is from permitd's own messages, and is no secret.
		if login == "://user:password@" {
			return login
		}
		return "://***@"
	})
}

const serveHint = "set PERMITD_URL, or start `permitd serve` if you have no server"

// refusedBy returns the address that refused a connection, or "" for any other error.
func refusedBy(err error) string {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Addr != nil && errors.Is(op, syscall.ECONNREFUSED) {
		return op.Addr.String()
	}
	return ""
}

// connectionFailure explains briefly why no server has answered, and begins with the cause.
func connectionFailure(err error) string {
	if address := refusedBy(err); address == ListenDefault {
		return "connection refused; set PERMITD_URL, or start a first server: permitd serve" // It fits 80 columns.
	} else if address != "" {
		return "connection refused by " + address
	}
	if lookup, ok := errors.AsType[*net.DNSError](err); ok {
		return lookup.Err + ": " + lookup.Name
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Addr != nil {
		return fmt.Sprintf("%v at %v", op.Err, op.Addr)
	}
	return err.Error()
}

// lookUpTimeout bounds a read that only improves the advice of an error.
const lookUpTimeout = 2 * time.Second

// ExplainUnknownName rewords the error unknown_semaphore of a request for permits, in place. It advises creating the
// semaphore. But if Backup is unknown and backup exists, that would let two jobs run under two locks. So then it asks
// whether backup was meant.
func ExplainUnknownName(
	ctx context.Context, cmd *cobra.Command, c *client.Client, request *client.Request, err error,
) {
	p, ok := errors.AsType[*client.Problem](err)
	if !ok || p.Kind != "unknown_semaphore" {
		return
	}
	advice := creationHint(cmd, p.Semaphore, request)
	if lower := strings.ToLower(p.Semaphore); lower != p.Semaphore {
		ctx, cancel := context.WithTimeout(ctx, lookUpTimeout)
		defer cancel()
		if _, err := c.Semaphore(ctx, lower); err == nil {
			advice = "did you mean " + lower + "? Names are case-sensitive"
		}
	}
	p.Detail = "there is no semaphore " + p.Semaphore + "\n" + advice
}

// creationHint returns advice on how to create the semaphore name, large enough for the request.
func creationHint(cmd *cobra.Command, name string, request *client.Request) string {
	limit := strconv.Itoa(max(1, cmp.Or(request.Also[name], request.Permits)))
	switch {
	case cmd.Name() == "consume":
		create := fmt.Sprintf("create --rate %d/s", max(10, request.Cost["requests"]))
		return "declare it with a rate, such as: " + cmdline.Format(create, name)
	case cmd.Flags().Changed("limit"), len(request.Also) > 0: // --limit would apply to the other names too.
		return "declare it first: " + cmdline.Format("create", name, limit)
	}
	return "pass --limit " + limit + ", or declare it first: " + cmdline.Format("create", name, limit)
}
