package server

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
	"github.com/permitd/permitd/server/internal/monitor"
)

// /v1/overview sorts, searches and sums up all semaphores, and names those in trouble. s.expectStatus sends a request,
// checks the status of the response, and returns its body. s.mustAcquire returns a lease string.

// namesIn returns the names of an overview's items, in their order.
func namesIn(o *overview) (names []string) {
	for _, item := range o.Items {
		names = append(names, item.Name)
	}
	return names
}

// Among 3,000 idle semaphores, three are stalled and one is busy. The overview, the charts and the metrics must show
// them, although the idle ones came first.
func TestTroubleAndActivityStandOutAmongIdleSemaphores(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		const (
			idle       = 3000 // cust/0000 to cust/2999
			active     = 3    // zzz, db and once
			ofTemplate = 2    // deploy-a and deploy-b, which only a search or a filter lists
			listed     = idle + active
			total      = listed + ofTemplate
			stalled    = 1 + ofTemplate // zzz and the template's names, with one waiter each

			labelled = 1000 // By default, so many semaphores have a label of their own in the metrics.

			// db is granted once a second, for so many samples of its chart.
			busySamples     = 9
			grantsPerSample = int(monitor.SampleEvery / time.Second)
		)
		s := serveOnVirtualTime(t)
		for i := range idle {
			s.expectStatus(201, "PUT", fmt.Sprintf("/v1/semaphores/cust%%2F%04d", i), "limit=1")
		}
		time.Sleep(2 * monitor.SampleEvery) // The idle semaphores take all labels and charts.

		// zzz and two names of a template stall: their leases never expire, and a request waits for each.
		s.expectStatus(201, "PUT", "/v1/templates/deploy-*", "limit=1")
		for _, name := range []string{"zzz", "deploy-a", "deploy-b"} {
			s.mustAcquire(name, "limit=1&ttl=0")
			go s.doRequest("POST", "/v1/semaphores/"+name+"/acquire", "wait=10m")
		}

		// db is busy, and the semaphore once is used a single time.
		for range busySamples * grantsPerSample {
			s.expectStatus(200, "POST", "/v1/release", "lease="+s.mustAcquire("db", "limit=5"))
			time.Sleep(time.Second)
		}
		s.expectStatus(200, "POST", "/v1/release", "lease="+s.mustAcquire("once", "limit=1"))
		time.Sleep(2 * monitor.SampleEvery)

		for _, c := range []struct {
			name, query string
			found       int
			want        []string
		}{
			{"longest wait first", "sort=-oldest_wait&count=3", listed, []string{"zzz", "db", "cust/0000"}},
			{"most grants first", "sort=-grants&count=1", listed, []string{"db"}},
			{"most waiters first", "sort=-waiting&count=1", listed, []string{"zzz"}},
			{"highest use last", fmt.Sprint("sort=use&offset=", listed-1), listed, []string{"zzz"}},
			{"names backwards", "sort=-name&count=2", listed, []string{"zzz", "once"}},
			{"a page in the middle", "offset=1500&count=2", listed, []string{"cust/1500", "cust/1501"}},
			{"a page beyond the end", fmt.Sprint("offset=", 2*listed), listed, nil},
			{"a search ignores case", "search=ZZ", 1, []string{"zzz"}},
			{"a search finds a template's name", "search=y-b", 1, []string{"deploy-b"}},
			{"a template's names", "template=deploy-*", ofTemplate, []string{"deploy-a", "deploy-b"}},
			{"a search within a template", "template=deploy-*&search=z", 0, nil},
		} {
			var o overview
			assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/overview?"+c.query, ""), &o)
			assert.Equal(t, c.name+": items", namesIn(&o), c.want)
			assert.Equal(t, c.name+": found", o.Found, c.found)

			// The summary does not depend on the query.
			assert.Equal(t, c.name+": total", o.Total, total)
			assert.Equal(t, c.name+": waiting", o.Waiting, stalled)
			assert.Equal(t, c.name+": semaphores in trouble", len(o.Trouble), stalled)
			assert.Equal(t, c.name+": the template's names in trouble", o.Templates[0].Troubled, ofTemplate)
		}
		for _, query := range []string{"sort=size", "offset=-1", "count=1001"} {
			s.expectStatus(400, "GET", "/v1/overview?"+query, "")
		}

		// The active semaphores have taken charts and labels from the idle ones.
		var h historyColumns
		assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/history?semaphore=db", ""), &h)
		if len(h.At) < busySamples || int(slices.Max(h.Grants)) < grantsPerSample {
			t.Errorf("the chart of db has %d samples with the grants %v, want at least %d, and a peak of at least %d",
				len(h.At), h.Grants, busySamples, grantsPerSample)
		}
		text := s.expectStatus(200, "GET", "/metrics", "")
		assert.Contains(t, text,
			`stalled{semaphore="zzz"} 1`, `stalled{semaphore="deploy-*"} 2`, `stalled{semaphore="_other"} 0`,
			`{outcome="granted",semaphore="db"}`, `{outcome="granted",semaphore="deploy-*"} 2`,
			fmt.Sprint(`permitd_semaphores{semaphore="_other"} `, listed-labelled))
		// Neither a template's name nor one that was used once gets a label.
		assert.Lacks(t, text, `"deploy-a"`, `"once"`)
	})
}

func TestTheOverviewListsATemplatesNamesWithWaitersIfAsked(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := serveOnVirtualTime(t)
		s.expectStatus(201, "PUT", "/v1/templates/deploy-*", "limit=1")
		s.expectStatus(201, "PUT", "/v1/templates/test-*", "limit=1")
		s.mustAcquire("deploy-blog", "ttl=1h")
		for _, name := range []string{"deploy-shop", "db", "test-shop"} {
			s.mustAcquire(name, "limit=1&ttl=1h")
			go s.doRequest("POST", "/v1/semaphores/"+name+"/acquire", "wait=10m")
			time.Sleep(time.Minute)
		}

		for _, c := range []struct {
			name, query string
			want        []string
		}{
			{"not asked", "", []string{"db"}},
			{"asked", "&include_waiting=true", []string{"deploy-shop", "db", "test-shop"}},
			{"with a search", "&include_waiting=true&search=blog", []string{"deploy-blog"}},
			{"with a template", "&include_waiting=true&template=deploy-*", []string{"deploy-shop", "deploy-blog"}},
		} {
			var o overview
			assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/overview?sort=-oldest_wait"+c.query, ""), &o)
			assert.Equal(t, c.name, namesIn(&o), c.want)
		}
	})
}

// BenchmarkScan reads 100,000 semaphores, and reports how long other calls had to wait for the leader meanwhile.
func BenchmarkScan(b *testing.B) {
	s, err := New(Config{Engine: engine.Config{Nodes: []engine.Node{quorum.NewMemory("memory")}}})
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = s.Shutdown(context.Background()) }()
	if err := s.Ready(b.Context()); err != nil {
		b.Fatal(err)
	}
	for i := range 100_000 {
		name := fmt.Sprint("cust/", i)
		_, _, err := s.Engine().Put(b.Context(), name, engine.Definition{Limit: 1}, engine.Condition{}, "")
		if err != nil {
			b.Fatal(err)
		}
	}
	for name, path := range map[string]string{"scrape": "/metrics", "overview": "/v1/overview?sort=-oldest_wait"} {
		b.Run(name, func(b *testing.B) {
			var waits []time.Duration
			for b.Loop() {
				status := make(chan int, 1)
				go func() {
					w := httptest.NewRecorder()
					s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
					status <- w.Code
				}()
				for ; len(status) == 0; time.Sleep(time.Millisecond) {
					begun := time.Now()
					if _, err := s.Engine().Semaphore(b.Context(), "cust/0"); err != nil {
						b.Fatal(err)
					}
					waits = append(waits, time.Since(begun))
				}
				if code := <-status; code != http.StatusOK {
					b.Fatalf("got the status %d, want 200", code)
				}
			}
			slices.Sort(waits)
			b.ReportMetric(api.Milliseconds(waits[len(waits)*99/100]), "ms/p99-wait")
			b.ReportMetric(api.Milliseconds(waits[len(waits)-1]), "ms/longest-wait")
		})
	}
}

// The policy needs a number in the attribute rows, so it denies each request with rows=many.
func TestWhatDeniesEverybodyIsInTroubleUntilItGrants(t *testing.T) {
	t.Parallel()
	s := servePolicies(t)
	const definition = `{"limit":9,"policy":{"name":"builtin:size","config":"rows 1","timeout":"500ms"}}`
	s.expectStatus(201, "PUT", db, definition)
	s.expectStatus(201, "PUT", "/v1/templates/jobs*", definition)
	for _, name := range []string{"db", "db", "db", "jobs1", "jobs2", "jobs3"} {
		s.expectStatus(403, "POST", "/v1/semaphores/"+name+"/acquire", "attr.rows=many")
	}
	type trouble struct {
		troubled, listed         int
		dbDenies, templateDenies bool
	}
	current := func() trouble {
		s.ObserveAsLeader(time.Time{}, time.Now()) // This is a tick of the leader's monitoring.
		var o overview
		assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/overview", ""), &o)
		return trouble{
			troubled:       o.Troubled,
			listed:         len(o.Trouble),
			dbDenies:       o.Items[0].Status.DeniesEverybody,
			templateDenies: o.Templates[0].DeniesEverybody,
		}
	}

	want := trouble{troubled: 1, listed: 1, dbDenies: true, templateDenies: true}
	testenv.AwaitEqual(t, "db and the template deny everybody", want, current)
	for _, path := range []string{db, "/v1/semaphores", "/v1/semaphores?brief=true", "/v1/semaphores/jobs9"} {
		testenv.AwaitText(t, `"denies_everybody":true`, func() string { return s.expectStatus(200, "GET", path, "") })
	}

	s.mustAcquire("db", "attr.rows=1")
	testenv.AwaitEqual(t, "only the template denies everybody", trouble{templateDenies: true}, current)
}
