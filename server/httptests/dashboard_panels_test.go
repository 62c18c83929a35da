package httptests

// This file stands in for Grafana: it sends the queries of a panel to Prometheus, and shows the result as text.

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

var (
	allSelected = strings.NewReplacer(
		"$job", ".*", "$cluster", ".*", "$namespace", ".*", "$semaphore", ".*", "$__rate_interval", "1m0s")
	labelInLegend = regexp.MustCompile(`{{\w+}}`)
	// varyingPanels have values that depend on the scheduler, so that only their sign is shown.
	varyingPanels = []string{"Node latency", "Commit latency", "Wait time", "Wait for a CPU"}
)

// startPrometheus starts a Prometheus that has these samples and scrapes nothing. It returns its URL.
func startPrometheus(t *testing.T, samples string) string {
	dir := t.TempDir()
	input, data := filepath.Join(dir, "samples"), filepath.Join(dir, "data")
	testenv.NoError(t, os.WriteFile(input, []byte(samples+"# EOF\n"), 0o600))
	out, err := testenv.Command("promtool", "tsdb", "create-blocks-from", "openmetrics", input, data).CombinedOutput()
	if err != nil {
		t.Fatalf("promtool ended with %v, want success:\n%s", err, out)
	}
	address := testenv.Address(t)
	// Imported series are never marked as stale. The short lookback also ends them at their first missing scrape.
	cmd := testenv.Command("prometheus", "--config.file="+os.DevNull, "--storage.tsdb.path="+data,
		"--web.listen-address="+address, "--query.lookback-delta="+scrapeInterval.String())
	testenv.NoError(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	testenv.Await(t, "Prometheus is ready", func() (any, bool) {
		response, err := testenv.HTTP.Get("http://" + address + "/-/ready")
		if err != nil {
			return err, false
		}
		_ = response.Body.Close()
		return response.Status, response.StatusCode == http.StatusOK
	})
	return "http://" + address
}

// sample is one series in the answer to a query.
type sample struct {
	Metric map[string]string
	// Value has the time, and the value as a string.
	Value [2]any
}

func queryPrometheus(t *testing.T, prometheus, query string, at time.Time) []sample {
	form := url.Values{"query": {query}, "time": {fmt.Sprint(at.Unix())}}
	response, err := testenv.HTTP.PostForm(prometheus+"/api/v1/query", form)
	testenv.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	var answer struct {
		Error string
		Data  struct{ Result []sample }
	}
	testenv.NoError(t, json.NewDecoder(response.Body).Decode(&answer))
	if answer.Error != "" {
		t.Fatalf("%s: got the error %q, want a result", query, answer.Error)
	}
	return answer.Data.Result
}

type panel struct {
	Type, Title string
	Targets     []struct{ Expr, LegendFormat string }
	FieldConfig struct{ Defaults statStyle }
}

func readPanels(t *testing.T) []panel {
	text, err := os.ReadFile("../../deploy/grafana/permitd.json")
	testenv.NoError(t, err)
	var dashboard struct{ Panels []panel }
	testenv.NoError(t, json.Unmarshal(text, &dashboard))
	return slices.DeleteFunc(dashboard.Panels, func(p panel) bool { return p.Type == "row" })
}

// show returns what the panel shows for a time. Of a chart, it lists the lines that are not at 0.
func (p panel) show(t *testing.T, prometheus string, at time.Time) string {
	var lines []string
	otherwise := "No data"
	for _, target := range p.Targets {
		for _, s := range queryPrometheus(t, prometheus, allSelected.Replace(target.Expr), at) {
			value, err := strconv.ParseFloat(s.Value[1].(string), 64)
			testenv.NoError(t, err)
			legend := labelInLegend.ReplaceAllStringFunc(target.LegendFormat, func(label string) string {
				return s.Metric[strings.Trim(label, "{}")]
			})
			twoDigits, _ := strconv.ParseFloat(fmt.Sprintf("%.2g", value), 64)
			isLag := p.Title == "Replication lag in batches"
			switch {
			case p.Title == "Recovery pause": // The pause begins after an election, whose timing is random.
				return p.FieldConfig.Defaults.show(twoDigits)
			case p.Type == "stat":
				return p.FieldConfig.Defaults.show(value)
			case math.IsNaN(value):
			case value == 0, isLag && value <= 2: // A scrape can meet batches on their way to a healthy node.
				otherwise = "0"
			case value > 0 && (isLag || slices.Contains(varyingPanels, p.Title)):
				lines = append(lines, legend+">0")
			default:
				lines = append(lines, fmt.Sprint(legend, "=", twoDigits))
			}
		}
	}
	if p.Type == "stat" {
		return p.FieldConfig.Defaults.show(math.NaN())
	}
	slices.Sort(lines)
	return cmp.Or(strings.Join(lines, ", "), otherwise)
}

// statStyle decides the text and the colour of a panel with a single number.
type statStyle struct {
	Thresholds struct {
		Steps []struct {
			Color string
			Value *float64
		}
	}
	Mappings []struct {
		Type    string
		Options struct {
			Match    string
			From, To float64
			Result   struct{ Text, Color string }
		}
	}
}

// show returns the text and the colour of a value, which is NaN if there is no data.
func (s statStyle) show(value float64) string {
	for _, mapping := range s.Mappings {
		o := mapping.Options
		if (o.Match == "null" && math.IsNaN(value)) || (mapping.Type == "range" && o.From <= value && value <= o.To) {
			return fmt.Sprintf("%s (%s)", o.Result.Text, o.Result.Color)
		}
	}
	color := "Grafana's default, which is red from 80"
	for _, step := range s.Thresholds.Steps {
		if step.Value == nil || value >= *step.Value {
			color = step.Color
		}
	}
	return fmt.Sprintf("%g (%s)", value, color)
}
