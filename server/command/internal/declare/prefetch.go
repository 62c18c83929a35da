package declare

import (
	"context"
	"net/http"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/callopt"
)

const (
	// prefetchWorkers is how many entries are fetched at once. A server admits 16 large requests at once.
	prefetchWorkers = 8
	// prefetchSharesMax is the most share_budgets of an entry that is prefetched. Several larger ones could fill a
	// small server's memory.
	prefetchSharesMax = 100
)

// prefetch makes the round trips of check for several entries at once. It reports nothing, and gives up when the server
// fails or is busy. check then asks for what is missing, one entry at a time, so its results and their order do not
// depend on prefetch.
func (im *Importer) prefetch(
	ctx context.Context, c *client.Client, f *File, entries []*definitionEntry, templates []client.Template,
) {
	ctx = callopt.WithRetry(ctx, nil)
	workers, failed := errgroup.WithContext(ctx)
	workers.SetLimit(prefetchWorkers)
	for _, e := range entries {
		if failed.Err() == nil && len(e.written.Lists().ShareBudgets) <= prefetchSharesMax {
			workers.Go(func() error { return im.prefetchEntry(ctx, c, f, e, templates) })
		}
	}
	_ = workers.Wait() // If the error lasts, check gets it too.
}

func (im *Importer) prefetchEntry(
	ctx context.Context, c *client.Client, f *File, e *definitionEntry, templates []client.Template,
) error {
	if err := im.load(ctx, c, e, templates); err != nil {
		return err
	}
	e.checkResults = map[client.Definition]error{}
	definitions := []client.Definition{f.withoutOwnModules(e.written), f.withoutOwnModules(e.definition)}
	for _, d := range slices.Compact(definitions) {
		_, err := e.put(ctx, c, d, impossibleRev)
		isInvalid := problemOf(err).Status == http.StatusUnprocessableEntity
		isVerdict := isRevMismatch(err) || isInvalid || (isForbidden(err) && im.DryRun)
		if !isVerdict {
			return err
		}
		e.checkResults[d] = err
	}
	return nil
}
