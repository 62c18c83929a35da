package declare

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/cluster"
)

const (
	// turnPoll is how often a server asks for its turn to import.
	turnPoll = 100 * time.Millisecond
	// reportTimeout bounds one report. It outlasts the time for which a server delays a request during a failover.
	reportTimeout = 20 * time.Second
	// recordBytesAtOnce is the size after which further records go into another report.
	recordBytesAtOnce = engine.BatchMax / 8
)

// Reporter sends a report to the leader.
type Reporter func(context.Context, api.DeclareReport) (api.DeclareAnswer, error)

// Declarer imports the file of one server's --declare, by the rules of record.go. The servers of a cluster take turns,
// so that none mistakes another's import for a change by hand. Heartbeat may run beside the other methods, which must
// not run concurrently.
type Declarer struct {
	importer Importer
	client   *client.Client
	reporter Reporter

	// mu is held during each report, so that a late heartbeat cannot end or keep a turn. It guards state.
	mu    sync.Mutex
	state api.DeclareReport
	// lastFiles is the answer to the last heartbeat, or nil if that has failed.
	lastFiles []string

	// last is the file of the last import that has succeeded, and versions has the version of each of its entries.
	last     *File
	versions map[string]string
}

// NewDeclarer returns a Declarer that imports with the settings of im.
func NewDeclarer(im Importer, c *client.Client, reporter Reporter) *Declarer {
	return &Declarer{importer: im, client: c, reporter: reporter, state: api.DeclareReport{Server: rand.Text()}}
}

// Heartbeat tells the leader that this server is running. Call it every api.DeclareReportInterval. It reports whether
// the files of the running servers may have changed, in which case the caller must call Recheck.
func (d *Declarer) Heartbeat(ctx context.Context) (changed bool) {
	answer, _ := d.report(ctx, func(*api.DeclareReport) {}) // An error leaves Files nil.
	changed = len(answer.Files) > 0 && !slices.Equal(answer.Files, d.lastFiles)
	d.lastFiles = answer.Files
	return changed
}

// Import imports f at a start, after a change of the file or on SIGHUP. Its errors are those of Importer.Import.
func (d *Declarer) Import(ctx context.Context, f *File) error {
	versions, err := f.versions()
	if err != nil {
		return err
	}
	file := hashOf(jsonOf(versions))
	defer d.endTurn(ctx)
	answer, err := d.awaitTurn(ctx)
	if err != nil {
		return err
	}
	err = d.run(ctx, f, &once{source: f, file: file, versions: versions, lastVersions: d.versions, records: answer.Records})
	if problems, ok := errors.AsType[*Problems](err); err == nil || (ok && problems.OnlyLimits) {
		d.last, d.versions = f, versions
		d.mu.Lock()
		d.state.File = file
		d.mu.Unlock()
	}
	return err
}

// Recheck imports those entries again whose provisional version has come from a file that no running server has.
func (d *Declarer) Recheck(ctx context.Context) error {
	if d.last == nil {
		return nil
	}
	defer d.endTurn(ctx)
	answer, err := d.awaitTurn(ctx)
	if err != nil || len(answer.Files) == 0 { // A new leader's first list makes Heartbeat ask for another Recheck.
		return err
	}
	o := &once{source: d.last, file: d.state.File, versions: d.versions, isRecheck: true, records: answer.Records}
	abandoned := d.last.filter(func(key string) bool {
		r := o.record(key)
		isUnfinished := jsonOf(r) != jsonOf(r.confirmed())
		differs := !r.isLatest(d.versions[key]) || isUnfinished
		return r.Provisional != "" && !slices.Contains(answer.Files, r.Provisional) && differs
	})
	return d.run(ctx, abandoned, o)
}

func (d *Declarer) run(ctx context.Context, f *File, o *once) error {
	o.save = d.save
	d.importer.once = o
	defer func() { d.importer.once = nil }()
	return d.importer.Import(ctx, d.client, f)
}

// ForwardWarning is Importer.ForwardWarning.
func (d *Declarer) ForwardWarning(text string) { d.importer.ForwardWarning(text) }

// report sends the server's state, with what add sets for this one report.
func (d *Declarer) report(ctx context.Context, add func(*api.DeclareReport)) (api.DeclareAnswer, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	report := d.state
	add(&report)
	d.state.Importing = report.Importing
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	return d.reporter(ctx, report)
}

// awaitTurn waits until no other server imports. The answer has the cluster's records.
func (d *Declarer) awaitTurn(ctx context.Context) (api.DeclareAnswer, error) {
	for {
		answer, err := d.report(ctx, func(r *api.DeclareReport) { r.Importing, r.ReadRecords = true, true })
		if err != nil || answer.HasTurn {
			return answer, err
		}
		time.Sleep(turnPoll) // Once ctx has ended, the next report fails.
	}
}

// endTurn lets the next server import. If the report is lost, the next heartbeat does that.
func (d *Declarer) endTurn(ctx context.Context) {
	_, _ = d.report(ctx, func(r *api.DeclareReport) { r.Importing = false })
}

// save stores records in the cluster.
func (d *Declarer) save(ctx context.Context, records map[string]string) error {
	batch := map[string]string{}
	size := 0
	left := len(records)
	for key, r := range records {
		batch[key] = r
		size += len(key) + len(r)
		left--
		if left > 0 && size < recordBytesAtOnce {
			continue
		}
		if _, err := d.report(ctx, func(r *api.DeclareReport) { r.Records = batch }); err != nil {
			return err
		}
		batch, size = map[string]string{}, 0
	}
	return nil
}

// versions returns the version of each policy, semaphore and template, by recordKey.
func (f *File) versions() (map[string]string, error) {
	versions := map[string]string{}
	for name, m := range f.Policies {
		versions[recordKey(sectionPolicies, name)] = m.asFileEntry().version()
	}
	for _, e := range f.entries() {
		if err := f.checkMemory(); err != nil {
			return nil, err
		}
		versions[recordKey(e.section, e.name)] = e.asFileEntry(f).version()
	}
	return versions, nil
}

// filter returns a file with the entries for whose recordKey keep returns true.
func (f *File) filter(keep func(key string) bool) *File {
	only := func(section string, all map[string]client.Definition) map[string]client.Definition {
		all = maps.Clone(all)
		maps.DeleteFunc(all, func(name string, _ client.Definition) bool { return !keep(recordKey(section, name)) })
		return all
	}
	part := *f
	part.Semaphores = only(sectionSemaphores, f.Semaphores)
	part.Templates = only(sectionTemplates, f.Templates)
	part.Policies = maps.Clone(f.Policies)
	maps.DeleteFunc(part.Policies, func(name string, _ module) bool { return !keep(recordKey(sectionPolicies, name)) })
	return &part
}

// HTTPReporter returns a Reporter that calls the server at url. Its errors are like those of package client.
func HTTPReporter(c *http.Client, url, token string) Reporter {
	return func(ctx context.Context, report api.DeclareReport) (answer api.DeclareAnswer, _ error) {
		r, err := http.NewRequestWithContext(ctx, http.MethodPatch, url+cluster.Path, bytes.NewReader(api.Encode(report)))
		if err != nil {
			return answer, err
		}
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set("Authorization", "Bearer "+token)
		response, err := c.Do(r)
		if err != nil {
			return answer, err
		}
		defer func() { _ = response.Body.Close() }()
		if response.StatusCode != http.StatusOK {
			problem := &client.Problem{Status: response.StatusCode, Detail: response.Status}
			_ = json.NewDecoder(response.Body).Decode(problem) // The status is enough if the body is no problem.
			return answer, problem
		}
		err = json.NewDecoder(response.Body).Decode(&answer)
		return answer, err
	}
}
