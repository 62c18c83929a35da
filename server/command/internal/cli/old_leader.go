package cli

import (
	"errors"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
)

// ExplainOldLeader gives a clear text to the errors with which a leader before 0.16 refuses a list of policies. Those
// releases are finished, so their texts will not change. It returns any other error as it is.
func ExplainOldLeader(err error) error {
	p, ok := errors.AsType[*client.Problem](err)
	if !ok {
		return err
	}
	lacksList := strings.Contains(p.Detail, "there is no policy "+strconv.Quote(semaphore.ChainName))
	lacksStep := p.Field == "policy.step" && strings.HasPrefix(p.Detail, "unknown field")
	if !lacksList && !lacksStep {
		return err
	}
	explained := *p
	explained.Detail = "a list of policies needs release 0.16 on every server, and the leader is older"
	return &explained
}
