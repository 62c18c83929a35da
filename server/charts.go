package server

import (
	"net/http"
	"time"

	"github.com/permitd/permitd/engine"
)

// history has the last minutes of semaphores, for charts.
const (
	sampleEvery = 5 * time.Second
	samplesMax  = 180 // 15 minutes
	waitsMax    = 100 // measured waits of a semaphore in one sample
)

// sample is a semaphore at an instant, and what happened in the five seconds before.
type sample struct {
	at                                      time.Time
	limit, inUse, waiting, grants, refusals int32
	oldestWait, waitP50, waitP99            time.Duration
}

// historyColumns are the last 15 minutes of a semaphore, a column for each number.
type historyColumns struct {
	Semaphore    string      `json:"semaphore"`
	At           []time.Time `json:"at"`
	Limit        []int32     `json:"limit"`
	InUse        []int32     `json:"in_use"`
	Waiting      []int32     `json:"waiting"`
	OldestWaitMS []int64     `json:"oldest_wait_ms"`
	Grants       []int32     `json:"grants"`      // in the 5 s before, as the next three
	Refusals     []int32     `json:"refusals"`    // of requests that got no permit in time
	WaitP50MS    []float64   `json:"wait_p50_ms"` // of the grants
	WaitP99MS    []float64   `json:"wait_p99_ms"`
}

// recentUse is how a semaphore was used in the last 15 minutes, a number for every 30 s: for a chart as small as a word.
type recentUse struct {
	Semaphore string  `json:"semaphore"`
	Limit     []int32 `json:"limit"`
	InUse     []int32 `json:"in_use"` // the most
	Grants    []int32 `json:"grants"`
}

const samplesOfUse = 6 // 30 s

func useOf(semaphore string, samples []sample) recentUse {
	u := recentUse{Semaphore: semaphore}
	for i, v := range samples {
		if i == 0 || (len(samples)-i)%samplesOfUse == 0 {
			u.Limit, u.InUse, u.Grants = append(u.Limit, v.limit), append(u.InUse, v.inUse), append(u.Grants, 0)
		}
		last := len(u.Limit) - 1
		u.Limit[last], u.InUse[last] = v.limit, max(u.InUse[last], v.inUse)
		u.Grants[last] += v.grants
	}
	return u
}

// showHistory tells the last minutes of a semaphore, or in short those of all.
//
//	@Summary	The last 15 minutes of a semaphore, every 5 s; without a name those of all, every 30 s
//	@ID			history
//	@Tags		cluster
//	@Param		semaphore	query	string	false	"Its name"
//	@Param		count		query	int		false	"Without a name: items of a page, 1 to 1000; 100"
//	@Param		after		query	string	false	"Without a name: next of the previous page"
//	@Produce	json
//	@Success	200		{object}	object{one=historyColumns,all=list[recentUse]}	"With a name its columns, without one a list"
//	@Failure	404		{object}	problem											"unknown_semaphore"
//	@Failure	default	{object}	problem											"The common errors"
//	@Security	Bearer
//	@Router		/v1/history [get]
func (s *Server) showHistory(w http.ResponseWriter, r *http.Request, who *principal) error {
	var q struct {
		pageQuery
		Semaphore string `json:"semaphore"`
	}
	if err := decode(w, r, &q); err != nil {
		return err
	}
	if q.Semaphore == "" {
		return sendSemaphores(s, w, who, q.pageQuery, "", func(now *engine.Semaphore) recentUse { return useOf(now.Name, s.samplesOf(now)) })
	}
	if err := who.mayUse(q.Semaphore); err != nil {
		return err
	}
	now, err := s.engine.Semaphore(s.ctx, q.Semaphore)
	if err != nil {
		return err
	}
	h := historyColumns{Semaphore: q.Semaphore}
	for _, v := range s.samplesOf(&now) {
		h.At = append(h.At, v.at.UTC().Truncate(time.Millisecond))
		h.Limit, h.InUse, h.Waiting = append(h.Limit, v.limit), append(h.InUse, v.inUse), append(h.Waiting, v.waiting)
		h.OldestWaitMS = append(h.OldestWaitMS, v.oldestWait.Milliseconds())
		h.Grants, h.Refusals = append(h.Grants, v.grants), append(h.Refusals, v.refusals)
		h.WaitP50MS, h.WaitP99MS = append(h.WaitP50MS, milliseconds(v.waitP50)), append(h.WaitP99MS, milliseconds(v.waitP99))
	}
	return sendJSON(w, http.StatusOK, h)
}

// samplesOf returns the history of a semaphore. A new one has its present state.
func (s *Server) samplesOf(now *engine.Semaphore) []sample {
	if samples := s.metrics.samples(now.Name); len(samples) > 0 {
		return samples
	}
	return []sample{sampleOf(now, time.Now())}
}

func sampleOf(s *engine.Semaphore, at time.Time) sample {
	return sample{
		at: at, limit: int32(s.Definition.Limit), inUse: int32(s.Status.InUse), waiting: int32(s.Status.Waiting), oldestWait: s.Status.OldestWait,
	}
}

// samples returns the history of a semaphore. Do not change it.
func (m *metrics) samples(semaphore string) []sample {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.charts[semaphore]
}

// recentGrants returns the grants of the last 30 s, of the semaphores that have a chart.
func (m *metrics) recentGrants() map[string]int32 {
	m.mu.Lock()
	charts := m.charts
	m.mu.Unlock()
	grants := make(map[string]int32, len(charts))
	for name, samples := range charts {
		for _, v := range samples[max(0, len(samples)-samplesOfUse):] {
			grants[name] += v.grants
		}
	}
	return grants
}
