package cli

import (
	"errors"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
)

// ExplainOldLeader rewords, in place, the errors with which a leader before 0.16 refuses a list of policies. Those
// releases are finished, so their texts will not change. It returns err.
func ExplainOldLeader(err error) error {
	p, ok := errors.AsType[*client.Problem](err)
	if !ok {
		return err
	}
	lacksList := strings.Contains(p.Detail, "there is no policy "+strconv.Quote(semaphore.ChainName))
	lacksStep := p.Field == "policy.step" && strings.HasPrefix(p.Detail, "unknown field")
	if lacksList || lacksStep {
		p.Detail = "a list of policies needs release 0.16 on every server, and the leader is older"
	}
	return err
}
