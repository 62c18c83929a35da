package command

import (
	"fmt"
	"os"
	"runtime"

	"github.com/permitd/permitd/server/command/internal/declare"
	"github.com/permitd/permitd/server/internal/memlimit"
	"github.com/permitd/permitd/server/internal/textfile"
)

// tenantBytes is how much of the memory limit a tenant with budgets needs while it is declared. The leader then has it
// twice, in the parsed file and in its state, and takes no new semaphores once memory is low.
const tenantBytes = 3 << 10

// tooLargeToDeclare adds the advice to a reason. Its exit code keeps declareIt from trying again.
func tooLargeToDeclare(reason error) error {
	return misconfigured("the file is too large: %w. Use `permitd import`, or give the server more memory", reason)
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
