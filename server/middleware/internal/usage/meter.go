package usage

// This file finds the real cost in a response while the response is sent. A body is one JSON document, or a stream with
// a document in each line or server-sent event.
//
// OpenAI's chat streams report their usage only on request, in an extra event that has token counts and no choices. If
// Call.AskForUsage has requested that event, the caller does not expect it. So with hideUsage, the meter buffers each
// event until it is complete, drops the usage event, and passes all others on.

import (
	"bytes"
	"cmp"
	"io"
	"maps"
	"math"
	"mime"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	// heldMax is how many bytes of an event are buffered. A longer event is never hidden.
	heldMax   = 64 << 10
	dataField = "data:"
)

// framing is how a response body divides into JSON documents.
type framing int

const (
	// framingNone means that the body is not searched.
	framingNone framing = iota
	// framingWhole is a single document.
	framingWhole
	// framingLines is NDJSON, with a document in each line.
	framingLines
	// framingEvents is a stream of server-sent events, with a document in each event.
	framingEvents
)

// Meter passes a response body on, and finds the real cost in it, in constant memory.
type Meter struct {
	out     io.Writer
	sources []Source
	framing framing
	scanner scanner
	reply   reply
	// used has the last amount that a complete document has reported for each budget. pending has the amounts of the
	// current document, which count only once that document is complete.
	used, pending map[string]float64
	// documents counts the complete documents, and lastIsObject describes the latest of them.
	documents    int
	lastIsObject bool
	// costInTrailer means that the response has announced a trailer, and lacks a header that a source names.
	costInTrailer bool

	// line has the first bytes of the current line, enough to recognise dataField.
	line []byte
	// bare means that the current line belongs to a JSON object that stands between events, without dataField.
	bare bool
	// afterCR means that the last byte was a CR, so an LF that follows ends no further line.
	afterCR bool

	hideUsage bool
	// held has the bytes of the current event that are not passed on yet.
	held []byte
	// tooLong means that the current event has exceeded heldMax, and is passed on as it comes.
	tooLong bool
	// hidden means that the last event was not passed on.
	hidden bool
}

// NewMeter returns the meter of a response whose headers are about to be sent. outEncoding is the Content-Encoding that
// out applies by itself, if any. With hideUsage it drops the event that Call.AskForUsage causes, and passes each other
// event on when it is whole.
func NewMeter(out io.Writer, h http.Header, outEncoding string, sources []Source, hideUsage bool) *Meter {
	m := &Meter{out: out, sources: sources, used: map[string]float64{}, pending: map[string]float64{}}
	m.reply = reply{counts: map[string]int64{}, sums: map[string]int64{}}
	m.scanner.visit = m.visit
	m.costInTrailer = h.Get("Trailer") != "" &&
		slices.ContainsFunc(sources, func(s Source) bool { return s.header != "" && h.Get(s.header) == "" })
	encoding := h.Get("Content-Encoding")
	switch mediaType, _, _ := mime.ParseMediaType(h.Get("Content-Type")); {
	// A compressed body cannot be searched.
	case encoding != "" && encoding != outEncoding && !strings.EqualFold(encoding, "identity"):
		m.framing = framingNone
	case mediaType == "text/event-stream":
		m.framing = framingEvents
		m.hideUsage = hideUsage
		if hideUsage {
			h.Del("Content-Length")
		}
	case mediaType == "application/x-ndjson", mediaType == "application/ndjson", mediaType == "application/jsonl":
		m.framing = framingLines
	case InBody(sources):
		m.framing = framingWhole
	}
	return m
}

func (m *Meter) visit(v value) {
	m.reply.visit(v)
	if len(v.path) == 0 { // The document is complete.
		maps.Copy(m.used, m.pending)
		m.documents++
		m.lastIsObject = v.object
		return
	}
	for _, s := range m.sources {
		if s.path == string(v.path) {
			if n, ok := s.amount(string(v.text)); ok {
				m.pending[s.Budget] = n
			}
		}
	}
}

func (m *Meter) Write(p []byte) (int, error) {
	switch m.framing {
	case framingWhole:
		m.scanner.write(p)
	case framingLines, framingEvents:
		if err := m.splitLines(p); err != nil {
			return 0, err
		}
	}
	if m.hideUsage {
		return len(p), nil
	}
	return m.out.Write(p)
}

// splitLines scans lines that end in LF, CR or both.
func (m *Meter) splitLines(p []byte) error {
	for len(p) > 0 {
		n := 1
		eventEnded := false
		switch end := bytes.IndexAny(p, "\r\n"); {
		case m.afterCR && p[0] == '\n':
			// This is the LF of a CRLF. If the CR has ended an event, the LF is sent or hidden as that event was.
			eventEnded = len(m.held) == 0 && !m.tooLong
		case end < 0:
			n = len(p)
			m.scanLine(p)
		default:
			m.scanLine(p[:end])
			n = end + 1
			eventEnded = m.endLine()
		}
		if m.hideUsage {
			if err := m.hold(p[:n], eventEnded); err != nil {
				return err
			}
		}
		m.afterCR = p[n-1] == '\r'
		p = p[n:]
	}
	return nil
}

// scanLine passes the next part of a line to the scanner. In an event stream, it passes only what follows "data:",
// and bare objects, which is how Gemini sends an error.
func (m *Meter) scanLine(part []byte) {
	prefixBytesLeft := max(0, len(dataField)-len(m.line))
	m.line = appendBounded(m.line, part, len(dataField))
	m.bare = m.bare || bytes.HasPrefix(m.line, []byte("{"))
	if m.framing == framingLines || m.bare {
		m.scanner.write(part)
	} else if bytes.HasPrefix(m.line, []byte(dataField)) {
		m.scanner.write(part[prefixBytesLeft:])
	}
}

// endLine reports whether the current line ends a document, as a blank line does in an event stream and any line does
// in NDJSON. If so, it decides whether the event is hidden, and prepares for the next document.
func (m *Meter) endLine() bool {
	blank := len(m.line) == 0
	m.line = m.line[:0]
	m.bare = m.bare && !blank && len(m.scanner.open) > 0
	if m.framing == framingEvents && !blank {
		return false
	}
	m.hidden = m.reply.hasCounts && !m.reply.hasChoices && !m.tooLong
	m.reply.hasCounts, m.reply.hasChoices = false, false
	m.tooLong = false
	m.scanner.reset()
	clear(m.pending)
	return true
}

// hold buffers p, the next bytes of an event. When the event ends, hold writes it unless it is hidden. An event that
// exceeds heldMax is written without waiting for its end.
func (m *Meter) hold(p []byte, eventEnded bool) (err error) {
	m.held = append(m.held, p...)
	m.tooLong = !eventEnded && (m.tooLong || len(m.held) > heldMax)
	if m.tooLong || (eventEnded && !m.hidden) {
		_, err = m.out.Write(m.held)
	}
	if m.tooLong || eventEnded {
		m.held = m.held[:0]
	}
	return err
}

// Final reports whether the response is the stream of a model, and its last event or an error has passed.
func (m *Meter) Final() bool { return (m.reply.final || m.reply.failed) && m.framing != framingWhole }

// CostAtEnd reports whether the response is not a stream, and may state its cost as late as its last byte. Whatever the
// Content-Type says, a body is a stream if it has several documents, or is an array, as Gemini's can be.
func (m *Meter) CostAtEnd() bool {
	if m.framing != framingWhole || m.scanner.stopped {
		return m.costInTrailer && m.framing != framingLines && m.framing != framingEvents
	}
	open := m.scanner.open
	inFirstObject := m.documents == 0 && (len(open) == 0 || open[0].object)
	return inFirstObject || m.WholeObject()
}

// WholeObject reports whether the body so far is one complete JSON object.
func (m *Meter) WholeObject() bool {
	return m.framing == framingWhole && m.documents == 1 && m.lastIsObject && len(m.scanner.open) == 0
}

// Failed reports whether the response is the reply of a model, and has ended in an error.
func (m *Meter) Failed() bool { return m.reply.failed }

// Refusal returns the cause of the error in which the reply of a model has ended. It also returns how long an error in
// the reply asks callers to wait because of a rate limit, or 0.
func (m *Meter) Refusal() (Cause, time.Duration) {
	// No provider refuses a call in NDJSON, and the rows of an export may be anybody's errors.
	if m.framing == framingLines {
		return CauseNone, 0
	}
	return m.reply.cause, m.reply.delay
}

// Seen returns a lower bound of the tokens of a reply without complete usage. That is the counts reported so far, with
// the output raised to an estimate of the text that has passed.
func (m *Meter) Seen() Tokens {
	seen, _ := m.reply.tokens()
	seen.Output = max(seen.Output, tokensIn(m.reply.written))
	return seen
}

// Finish passes on what is held back, and returns the amounts found, by budget. h has the response's headers and
// trailers. If cut is true, the reply was cut short, and the model's token counts are left out as incomplete.
func (m *Meter) Finish(h http.Header, cut bool) map[string]int64 {
	if len(m.held) > 0 {
		_, _ = m.out.Write(m.held) // This is an unfinished event. If the write fails, the caller has left.
	}
	used := map[string]int64{}
	tokens, complete := m.reply.tokens()
	for _, s := range m.sources {
		if s.Part != "" && complete && !cut {
			used[s.Budget] = s.Part.Of(tokens)
		} else if s.header != "" {
			if n, ok := s.amount(cmp.Or(h.Get(http.TrailerPrefix+s.header), h.Get(s.header))); ok {
				m.used[s.Budget] = n
			}
		}
	}
	for budget, amount := range m.used {
		used[budget] = int64(math.Ceil(amount))
	}
	return used
}

// RoundedUp returns the budgets for which Finish has rounded an amount below 1 up to 1.
func (m *Meter) RoundedUp() (budgets []string) {
	for budget, amount := range m.used {
		if amount > 0 && amount < 1 {
			budgets = append(budgets, budget)
		}
	}
	return budgets
}
