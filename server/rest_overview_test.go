package server

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/monitor"
)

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
		s := serveInBubble(t)
		for i := range idle {
			s.answers(201, "PUT", fmt.Sprintf("/v1/semaphores/cust%%2F%04d", i), "limit=1")
		}
		time.Sleep(2 * monitor.SampleEvery) // The idle semaphores take all labels and charts.
		s.answers(201, "PUT", "/v1/templates/deploy-*", "limit=1")
		for _, name := range []string{"zzz", "deploy-a", "deploy-b"} {
			s.take(name, "limit=1&ttl=0")
			go s.ask("POST", "/v1/semaphores/"+name+"/acquire", "wait=10m")
		}
		for range busySamples * grantsPerSample {
			s.answers(200, "POST", "/v1/release", "lease="+s.take("db", "limit=5"))
			time.Sleep(time.Second)
		}
		s.answers(200, "POST", "/v1/release", "lease="+s.take("once", "limit=1"))
		time.Sleep(2 * monitor.SampleEvery)

		for _, c := range []struct {
			query string
			found int
			names string
		}{
			{"sort=-oldest_wait&count=3", listed, "zzz db cust/0000"},
			{"sort=-grants&count=1", listed, "db"},
			{"sort=-waiting&count=1", listed, "zzz"},
			{fmt.Sprint("sort=use&offset=", listed-1), listed, "zzz"},
			{"sort=-name&count=2", listed, "zzz once"},
			{"offset=1500&count=2", listed, "cust/1500 cust/1501"},
			{fmt.Sprint("offset=", 2*listed), listed, ""},
			{"search=ZZ", 1, "zzz"},
			{"search=y-b", 1, "deploy-b"},
			{"template=deploy-*", ofTemplate, "deploy-a deploy-b"},
			{"template=deploy-*&search=z", 0, ""},
		} {
			var o overview
			read(t, s.answers(200, "GET", "/v1/overview?"+c.query, ""), &o)
			var names []string
			for _, item := range o.Items {
				names = append(names, item.Name)
			}
			if o.Found != c.found || strings.Join(names, " ") != c.names {
				t.Errorf("%s: found %d and got %s, want %d and [%s]", c.query, o.Found, names, c.found, c.names)
			}
			if o.Total != total || o.Waiting != stalled {
				t.Errorf("%s: got %d in total and %d waiting, want %d and %d", c.query, o.Total, o.Waiting, total, stalled)
			}
			if len(o.Trouble) != stalled || o.Templates[0].Troubled != ofTemplate {
				t.Errorf("%s: got %d in trouble and the templates %+v, want %d, and %d in the first template",
					c.query, len(o.Trouble), o.Templates, stalled, ofTemplate)
			}
		}
		for _, query := range []string{"sort=size", "offset=-1", "count=1001"} {
			s.answers(400, "GET", "/v1/overview?"+query, "")
		}
		var h historyColumns
		read(t, s.answers(200, "GET", "/v1/history?semaphore=db", ""), &h)
		if len(h.At) < busySamples || int(slices.Max(h.Grants)) < grantsPerSample {
			t.Errorf("the chart of db has %d samples with the grants %v, want at least %d, and a peak of at least %d",
				len(h.At), h.Grants, busySamples, grantsPerSample)
		}
		text := s.answers(200, "GET", "/metrics", "")
		contains(t, text, `stalled{semaphore="zzz"} 1`, `stalled{semaphore="deploy-*"} 2`, `stalled{semaphore="_other"} 0`,
			`{outcome="granted",semaphore="db"}`, `{outcome="granted",semaphore="deploy-*"} 2`,
			fmt.Sprint(`permitd_semaphores{semaphore="_other"} `, listed-labelled))
		if strings.Contains(text, `"deploy-a"`) || strings.Contains(text, `"once"`) {
			t.Error("a semaphore of a template, or one that was used once, has a label")
		}
	})
}

func TestTheOverviewListsATemplatesNamesWithWaitersIfAsked(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := serveInBubble(t)
		s.answers(201, "PUT", "/v1/templates/deploy-*", "limit=1")
		s.answers(201, "PUT", "/v1/templates/test-*", "limit=1")
		s.take("deploy-blog", "ttl=1h")
		for _, name := range []string{"deploy-shop", "db", "test-shop"} {
			s.take(name, "limit=1&ttl=1h")
			go s.ask("POST", "/v1/semaphores/"+name+"/acquire", "wait=10m")
			time.Sleep(time.Minute)
		}
		for query, want := range map[string][]string{
			"":                                  {"db"},
			"&include_waiting=true":             {"deploy-shop", "db", "test-shop"},
			"&include_waiting=true&search=blog": {"deploy-blog"},
			"&include_waiting=true&template=deploy-*": {"deploy-shop", "deploy-blog"},
		} {
			var o overview
			read(t, s.answers(200, "GET", "/v1/overview?sort=-oldest_wait"+query, ""), &o)
			var got []string
			for _, item := range o.Items {
				got = append(got, item.Name)
			}
			if !slices.Equal(got, want) {
				t.Errorf("%q: got %v, want %v", query, got, want)
			}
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
	err = s.Ready(b.Context())
	for i := 0; i < 100_000 && err == nil; i++ {
		_, _, err = s.engine.Put(b.Context(), fmt.Sprint("cust/", i), engine.Definition{Limit: 1}, engine.Condition{}, "")
	}
	if err != nil {
		b.Fatal(err)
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
					if _, err := s.engine.Semaphore(b.Context(), "cust/0"); err != nil {
						b.Fatal(err)
					}
					waits = append(waits, time.Since(begun))
				}
				if code := <-status; code != http.StatusOK {
					b.Fatalf("got the status %d, want 200", code)
				}
			}
			slices.Sort(waits)
			b.ReportMetric(milliseconds(waits[len(waits)*99/100]), "ms/p99-wait")
			b.ReportMetric(milliseconds(waits[len(waits)-1]), "ms/longest-wait")
		})
	}
}

func TestWhatDeniesEverybodyIsInTroubleUntilItGrants(t *testing.T) {
	t.Parallel()
	s := servePolicies(t)
	const definition = `{"limit":9,"policy":{"name":"builtin:size","config":"rows 1","timeout":"500ms"}}`
	s.answers(201, "PUT", db, definition)
	s.answers(201, "PUT", "/v1/templates/jobs*", definition)
	for _, name := range []string{"db", "db", "db", "jobs1", "jobs2", "jobs3"} {
		s.answers(403, "POST", "/v1/semaphores/"+name+"/acquire", "attr.rows=many")
	}
	troubled := func() string {
		s.observe(&observer{leads: true}, time.Now())
		var o overview
		read(t, s.answers(200, "GET", "/v1/overview", ""), &o)
		return fmt.Sprint(o.Troubled, len(o.Trouble), o.Items[0].Status.DeniesEverybody, o.Templates[0].DeniesEverybody)
	}
	const what = "troubled, listed, db denies, jobs* denies"
	testenv.AwaitEqual(t, what, "1 1 true true", troubled)
	for _, path := range []string{db, "/v1/semaphores", "/v1/semaphores?brief=true", "/v1/semaphores/jobs9"} {
		testenv.AwaitText(t, `"denies_everybody":true`, func() string { return s.answers(200, "GET", path, "") })
	}
	s.take("db", "attr.rows=1")
	testenv.AwaitEqual(t, what, "0 0 false true", troubled)
}
