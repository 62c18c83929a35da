package servecmd

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"runtime"
	"strings"
	"time"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/command/internal/declare"
	"github.com/permitd/permitd/server/internal/memlimit"
	"github.com/permitd/permitd/server/internal/textfile"
)

// With --declare, a server imports a file through its own API, as permitd import would. declareFile parses the file at
// the start and after each change, and hands it to declareLoop, which imports it once the server is ready.

// declareFile returns the file of --declare for watching, and prepares what declareLoop needs.
func (s *serveOptions) declareFile(memory *memlimit.Limit) *watchedFile {
	s.declareToken = rand.Text()
	s.declared = make(chan *declare.File, 1)
	f := &watchedFile{flag: "--declare", paths: []string{s.declare}, limit: textfile.DocumentMax}
	f.mayRead = func() error { return checkTextFits(s.declare, memory) }
	f.apply = func(texts [][]byte) error {
		readModule := func(module string) ([]byte, error) { return f.readNamed(declare.ResolvePath(s.declare, module)) }
		d, err := readDeclared(texts[0], readModule, memory)
		if err == nil && len(s.redis) == 0 { // With Redis, it is not yet known who will lead.
			err = checkStateFits(d, memory)
		}
		if err != nil {
			return err
		}
		// This version replaces one that still waits.
		select {
		case <-s.declared:
		default:
		}
		s.declared <- d
		return nil
	}
	return f
}

// declareLater hands a file back to declareLoop, unless a newer one waits already.
func (s *serveOptions) declareLater(d *declare.File) {
	select {
	case s.declared <- d:
	default:
	}
}

// seedFunc is the type of engine.Config.Seed.
type seedFunc = func(context.Context) (map[string]string, error)

// withDeclareCheck makes seed fail if the new cluster would be empty, and the file of --declare is invalid by itself.
// Such a cluster would grant whatever its callers ask for. The engine calls its Seed only for a store that was never
// used. After an error it stores no state, so the next start is a first start again.
func (s *serveOptions) withDeclareCheck(seed seedFunc, host *policies.Host) seedFunc {
	checked := false // A slow check must not delay one election after the other.
	return func(ctx context.Context) (map[string]string, error) {
		records, err := seed(ctx)
		if err != nil || records != nil || checked {
			return records, err
		}
		checked = true
		select {
		case d := <-s.declared:
			defer s.declareLater(d)
			if err := d.Validate(ctx, host); err != nil {
				return nil, fmt.Errorf("--declare: %w", err)
			}
		default: // The server has no --declare.
		}
		return records, nil
	}
}

// withDeclareToken adds declareToken to a file of tokens. An invalid file stays as it is, for its reader to report.
func (s *serveOptions) withDeclareToken(text []byte) []byte {
	if _, err := server.ReadTokens(text); s.declareToken == "" || err != nil {
		return text
	}
	decoded, _ := textfile.Decode(text) // ReadTokens has decoded it, too
	return fmt.Appendf(nil, "%s\n---\n- {name: permitd --declare, sha256: %x, scopes: [read, operate]}\n",
		decoded, sha256.Sum256([]byte(s.declareToken)))
}

// declareLoop imports each new version of the file of --declare once the server is ready. A server with
// other definitions is better than none, so problems are only reported.
func (s *serveOptions) declareLoop(
	ctx context.Context, srv *server.Server, at net.Addr, memory *memlimit.Limit, log *slog.Logger,
) {
	scheme := "http://"
	if s.tlsCert != "" {
		scheme = "https://"
	}
	im := &declare.Importer{
		Lower:     s.declareLower,
		LowerFlag: "--declare-lower",
		Report:    func(change string) { log.Info("--declare: " + change) },
		Warn:      func(text string) { log.Warn("--declare: " + text) },
	}
	c, err := client.New(client.Config{
		URL:   scheme + localAddress(at),
		Token: s.declareToken,
		// The server is this very process.
		TLS: &tls.Config{InsecureSkipVerify: true},
		Log: cli.WarningLog(im.ForwardWarning),
	})
	if err != nil {
		log.Error("--declare: " + err.Error())
		return
	}
	defer c.Close()
	for ctx.Err() == nil {
		// Ready usually waits, but it fails at once where only a person can help.
		if srv.Ready(ctx) != nil {
			time.Sleep(time.Second)
			continue
		}
		var d *declare.File
		select {
		case d = <-s.declared:
		case <-ctx.Done():
			return
		}
		if err := checkStateFits(d, memory); err != nil && srv.Leads() {
			s.importFailed.Store(true)
			log.Error("--declare: " + err.Error())
			continue
		}
		err := declare.WithExitCode(im.Import(ctx, c, d))
		// The import is repeated after a change of leader.
		if cli.ExitCode(err) == cli.ExitUnavailable {
			s.declareLater(d)
			time.Sleep(time.Second)
			continue
		}
		// A limit that stays higher is no fault of the file, and the rest of it was imported.
		problems, _ := errors.AsType[*declare.Problems](err)
		onlyLimits := problems != nil && problems.OnlyLimits
		s.importFailed.Store(err != nil && !onlyLimits)
		if err != nil && ctx.Err() == nil {
			for line := range strings.SplitSeq(err.Error(), "\n") {
				log.Error("--declare: " + line)
			}
		}
	}
}

// tenantBytes is how much of the memory limit a tenant with budgets needs while it is declared. The leader then has it
// twice, in the parsed file and in its state, and takes no new semaphores once memory is low.
const tenantBytes = 3 << 10

// tooLargeToDeclare adds the advice to a reason. Its exit code keeps declareLoop from trying again.
func tooLargeToDeclare(reason error) error {
	return cli.Misconfigured("the file is too large: %w. Use `permitd import`, or give the server more memory", reason)
}

// guardMemory returns a parse.Options.CheckMemory for a file that is read from now on.
func guardMemory(memory *memlimit.Limit) func(bytes int) error {
	guard := memlimit.NewGuard(memory.Ceiling())
	return func(bytes int) error {
		if err := guard.Check(bytes); err != nil {
			return tooLargeToDeclare(err)
		}
		return nil
	}
}

// checkTextFits refuses a large file unread, unless there is room for its bytes and their decoded copy.
func checkTextFits(path string, memory *memlimit.Limit) error {
	if info, err := os.Stat(path); err == nil && info.Size() > textfile.SmallMax && info.Size() < textfile.DocumentMax {
		return guardMemory(memory)(2 * int(info.Size()))
	}
	return nil
}

// readDeclared is declare.Read within the server's memory. A parsed file can take a hundred times the size of its text.
func readDeclared(text []byte, readFile func(string) ([]byte, error), memory *memlimit.Limit) (*declare.File, error) {
	// Until the next collection, the parser's garbage would count as low memory, and callers would be refused.
	defer runtime.GC()
	return declare.ReadWithin(text, readFile, guardMemory(memory))
}

// checkStateFits refuses a file of which this server, as the leader, could declare only a part.
func checkStateFits(file *declare.File, memory *memlimit.Limit) error {
	tenants := file.TenantsWithBudgets()
	if most := memory.Allowed() / tenantBytes; int64(tenants) > most {
		return tooLargeToDeclare(fmt.Errorf("it has budgets for %d tenants, and at most %d fit", tenants, most))
	}
	return nil
}
