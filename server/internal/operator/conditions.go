package operator

import (
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/api"
)

// This file reads If-Match and If-None-Match (RFC 9110). With them, a client changes a semaphore, a template or a
// policy only if nobody else has changed it meanwhile. An entity tag is the number of a revision, such as "3".

// etag returns the entity tag of a definition's revision. A GET is never answered with 304, because its answer also has
// the live status, which the revision does not cover.
func etag(rev int64) string { return `"` + strconv.FormatInt(rev, 10) + `"` }

// firstTag matches the first entry of a list of entity tags, which may be *. Group 1 is a quoted tag. Group 2 is a
// revision without quotes, as scripts send it.
var firstTag = regexp.MustCompile(`^(?:\*|(?:W/)?(?:("[^"]*")|([1-9]\d*)))[ \t]*(?:,[, \t]*|$)`)

// codingSuffix matches a revision to which compressing proxies have added their content codings, as Apache does in
// "3-gzip".
var codingSuffix = regexp.MustCompile(`\b(\d+)(?:[-;]+(?:gzip|br|zstd|deflate))+\b`)

// tagsOf returns the quoted entity tags of a header, or "*". Weak ones count as strong, because proxies that compress
// weaken an ETag.
func tagsOf(r *http.Request, header string) (tags []string, err error) {
	joined := codingSuffix.ReplaceAllString(strings.Join(r.Header.Values(header), ","), "$1")
	for list := strings.TrimLeft(joined, ", \t"); list != ""; {
		m := firstTag.FindStringSubmatch(list)
		switch {
		case m == nil:
			return nil, api.BadRequest(header, `%s must be * or the ETags of revisions, such as "3"`, header)
		case m[1] != "":
			tags = append(tags, m[1])
		case m[2] != "":
			tags = append(tags, `"`+m[2]+`"`)
		default:
			tags = append(tags, "*")
		}
		list = list[len(m[0]):]
	}
	return tags, nil
}

// conditionOf turns If-Match and If-None-Match into the condition for changing the named resource. currentRev looks up
// its revision. The error may reveal that revision, so send it only to a user whose token covers the resource.
//
// The engine itself checks the two usual forms, If-Match with one revision and a PUT with If-None-Match: *. It also
// recognizes a retry of such a change. Any other form is checked here. For example, If-Match: "3", "4" at revision 4
// becomes the condition that the revision is still 4.
func (op *Handlers) conditionOf(
	r *http.Request, name string, currentRev func(name string) (int64, error),
) (engine.Condition, error) {
	match, err := tagsOf(r, "If-Match")
	if err != nil {
		return engine.Condition{}, err
	}
	noneMatch, err := tagsOf(r, "If-None-Match")
	if err != nil || (match == nil && noneMatch == nil) {
		return engine.Condition{}, err
	}
	mayCreate := r.Method == http.MethodPut
	if mayCreate && match == nil && slices.Equal(noneMatch, []string{"*"}) {
		return engine.Condition{IfAbsent: true}, nil
	}
	if len(match) == 1 && noneMatch == nil {
		if rev, err := strconv.ParseInt(strings.Trim(match[0], `"`), 10, 64); err == nil && rev > 0 {
			return engine.Condition{IfRev: rev}, nil
		}
	}
	rev, err := currentRev(name)
	if err != nil && (!mayCreate || op.presenter.ProblemOf(err).Status != http.StatusNotFound) {
		return engine.Condition{}, err
	}
	exists := err == nil
	matches := func(tags []string) bool {
		return exists && (slices.Contains(tags, "*") || slices.Contains(tags, etag(rev)))
	}
	switch {
	case match != nil && !exists:
		return engine.Condition{}, api.NewProblem(errRevMismatch.Kind,
			"%s does not exist, but If-Match requires it", name)
	case match != nil && !matches(match):
		return engine.Condition{}, api.NewProblem(errRevMismatch.Kind,
			"%s has revision %d, which If-Match does not name; read it again", name, rev)
	case matches(noneMatch):
		return engine.Condition{}, api.NewProblem(errRevMismatch.Kind,
			"%s has revision %d, which If-None-Match excludes", name, rev)
	case !mayCreate && noneMatch == nil && slices.Contains(match, "*"):
		// Any revision will do, and the change fails if there is none.
		return engine.Condition{}, nil
	}
	return engine.Condition{IfRev: rev, IfAbsent: !exists}, nil
}

func (op *Handlers) semaphoreRev(name string) (int64, error) {
	found, err := op.engine.Semaphore(op.ctx, name)
	return found.Rev, err
}

func (op *Handlers) templateRev(pattern string) (int64, error) {
	found, err := op.engine.Template(op.ctx, pattern)
	return found.Rev, err
}

func (op *Handlers) policyRev(name string) (int64, error) {
	found, err := op.policies.Get(op.ctx, name)
	return found.Rev, err
}
