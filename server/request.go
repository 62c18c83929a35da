package server

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/parse"
)

// Limits of what a client may send.
const (
	bodyMax       = 64 << 10         // bytes of a body; modules of policies may have more
	bodySilentMax = 20 * time.Second // between two pieces of a body
)

// decode reads the parameters of a request into the struct that documents them. They come in the query and in the body, which may be
// a JSON object or a form, whatever its content type says. A parameter that is unknown, given twice or of the wrong type is a
// bad_request that names it. Only a GET ignores unknown parameters in the query.
func decode(w http.ResponseWriter, r *http.Request, into any) error {
	text, err := parameters(w, r, into)
	if err != nil {
		return err
	}
	return unmarshal(text, into)
}

// parameters returns the parameters of a request as one JSON object.
func parameters(w http.ResponseWriter, r *http.Request, into any) ([]byte, error) {
	body, err := readBody(w, r, bodyMax)
	if err != nil {
		return nil, err
	}
	return objectOf(r, body, into)
}

// readBody reads the whole body: before its end, net/http does not notice that a client leaves.
func readBody(w http.ResponseWriter, r *http.Request, most int64) ([]byte, error) {
	if r.ContentLength == 0 || r.Body == nil {
		return nil, nil
	}
	tooLarge := newProblem(kindTooLarge, "the body may have up to %d bytes", most)
	if r.ContentLength > most {
		return nil, tooLarge
	}
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" {
		return nil, badRequest("Content-Encoding", "send the body uncompressed")
	}
	rc := http.NewResponseController(w)
	var body bytes.Buffer
	body.Grow(int(min(max(r.ContentLength, 0), 4<<10)) + bytes.MinRead) // not as much as is announced, which may never come
	rest := io.LimitReader(patientReader{r.Body, rc}, most+1)
	n, err := body.ReadFrom(io.LimitReader(rest, bufferUncounted))
	if err == nil && n == bufferUncounted {
		if a, ok := w.(*answer); ok && a.buffers != nil {
			release, err := a.buffers.reserve(a.who.Name, int(most)) // a chunked body does not tell its length
			if err != nil {
				return nil, err
			}
			defer release()
		}
		_, err = body.ReadFrom(rest)
	}
	switch {
	case err != nil:
		return nil, badRequest("", "incomplete request body")
	case int64(body.Len()) > most:
		return nil, tooLarge
	}
	_ = rc.SetReadDeadline(time.Time{}) // as in patientReader
	if body.Len() > largeAnswer {
		_ = rc.SetWriteDeadline(time.Now().Add(writeTimeMax)) // the upload may have used up the first one
	}
	return body.Bytes(), nil
}

// patientReader waits for a slow client as long as it keeps sending.
type patientReader struct {
	io.Reader
	rc *http.ResponseController
}

func (r patientReader) Read(b []byte) (int, error) {
	_ = r.rc.SetReadDeadline(time.Now().Add(bodySilentMax)) // fails only without a connection, in tests
	return r.Reader.Read(b)
}

var byteOrderMark = []byte("\ufeff")

// objectOf makes one JSON object of the query, the header Idempotency-Key and the body.
func objectOf(r *http.Request, body []byte, into any) ([]byte, error) {
	body = bytes.TrimSpace(bytes.TrimPrefix(body, byteOrderMark))
	isJSON := len(body) > 0 && body[0] == '{'
	key := strings.Trim(r.Header.Get("Idempotency-Key"), `"`) // in quotes according to the draft of the IETF
	if isJSON && r.URL.RawQuery == "" && key == "" {
		return body, nil
	}
	o := object{text: []byte{'{'}, fields: fieldsOf(into)}
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, badRequest("", "malformed query string: %v", err)
	}
	if query.Has("lease") {
		return nil, badRequest("lease", "lease is a secret and belongs in the body, not in the URL")
	}
	if r.PathValue("name") == "-" {
		query.Del("name")
	}
	if r.Method == http.MethodGet || r.Method == http.MethodHead {
		maps.DeleteFunc(query, func(name string, _ []string) bool { return o.fields[name] == 0 })
	}
	if key != "" && o.fields["key"] != 0 {
		query.Add("key", key)
	}
	o.addForm(query)
	switch {
	case isJSON:
		o.addMembers(body)
	case strings.HasPrefix(r.Header.Get("Content-Type"), "multipart/"):
		return nil, badRequest("", "multipart forms are not supported; send JSON or a plain form (curl -d)")
	default:
		form, err := url.ParseQuery(string(body))
		if err != nil {
			return nil, badRequest("", "the body is neither a JSON object nor a form")
		}
		o.addForm(form)
	}
	if o.err != nil {
		return nil, badRequest("", "the parameters are not valid UTF-8")
	}
	return append(o.text, '}'), nil
}

// object builds the text of a JSON object.
type object struct {
	text   []byte
	fields map[string]reflect.Kind
	err    error
}

func (o *object) addName(name string) {
	if len(o.text) > 1 {
		o.text = append(o.text, ',')
	}
	o.quote(name)
	o.text = append(o.text, ':')
}

func (o *object) quote(text string) {
	var err error
	o.text, err = jsontext.AppendQuote(o.text, text)
	o.err = errors.Join(o.err, err)
}

// addMembers adds the members of another object. If they are damaged, the decoder reports it.
func (o *object) addMembers(other []byte) {
	other = bytes.TrimSpace(other[1:])
	if len(o.text) > 1 && !bytes.HasPrefix(other, []byte("}")) {
		o.text = append(o.text, ',')
	}
	o.text = append(o.text, bytes.TrimSuffix(other, []byte("}"))...)
}

// formObjects are the objects that a form writes as PREFIX.KEY=VALUE, by prefix.
var formObjects = map[string]struct {
	field  string
	values reflect.Kind
}{
	"attr": {"attributes", reflect.String}, "cost": {"cost", reflect.Int}, "used": {"used", reflect.Int},
	"share_overrides": {"share_overrides", reflect.Int},
}

// addForm adds the pairs of a form.
func (o *object) addForm(form url.Values) {
	inner := map[string]*object{}
	for _, name := range slices.Sorted(maps.Keys(form)) {
		into, key, kind := o, name, o.fields[name]
		prefix, rest, dotted := strings.Cut(name, ".")
		if f := formObjects[prefix]; dotted && o.fields[f.field] != 0 {
			if inner[f.field] == nil {
				inner[f.field] = &object{text: []byte{'{'}}
			}
			into, key, kind = inner[f.field], rest, f.values
		}
		for _, text := range form[name] {
			into.addName(key)
			into.addText(kind, text)
		}
	}
	for field, members := range inner {
		o.addName(field)
		o.text = append(append(o.text, members.text...), '}')
		o.err = errors.Join(o.err, members.err)
	}
}

// addText adds a value of a form, converted to JSON for a field of this kind.
func (o *object) addText(kind reflect.Kind, text string) {
	switch {
	case kind == reflect.Slice:
		o.text = append(o.text, '[')
		for i, part := range strings.Split(text, ",") {
			if i > 0 {
				o.text = append(o.text, ',')
			}
			o.quote(part)
		}
		o.text = append(o.text, ']')
	case kind == reflect.Uint && strings.TrimLeft(text, "+- ") != text: // a change, such as +5
		o.quote(text)
	case kind == reflect.String:
		o.quote(text)
	default:
		o.addScalar(kind, text)
	}
}

// addScalar adds an integer, true or false in JSON's spelling. Anything else is a string, which the field may refuse.
func (o *object) addScalar(kind reflect.Kind, text string) {
	if on, err := parse.Bool(text); err == nil && (kind == reflect.Bool || text == "true" || text == "false") {
		o.text = strconv.AppendBool(o.text, on)
	} else if n, err := parse.Int64(text); err == nil {
		o.text = strconv.AppendInt(o.text, n, 10)
	} else {
		o.quote(text)
	}
}

var knownFields sync.Map // reflect.Type to map[string]reflect.Kind

// fieldsOf returns the JSON names of a struct's fields with their kinds.
func fieldsOf(into any) map[string]reflect.Kind {
	t := reflect.TypeOf(into).Elem()
	if known, ok := knownFields.Load(t); ok {
		return known.(map[string]reflect.Kind)
	}
	fields := map[string]reflect.Kind{}
	for _, f := range reflect.VisibleFields(t) {
		if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" && name != "-" {
			fields[name] = f.Type.Kind()
		}
	}
	knownFields.Store(t, fields)
	return fields
}

var strict = json.RejectUnknownMembers(true)

// unmarshal reads a JSON object strictly. The error is a bad_request that names the field.
func unmarshal(text []byte, into any) error { return explain(json.Unmarshal(text, into, strict)) }

func explain(err error) error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*json.SemanticError](err); ok {
		field := strings.Join(slices.Collect(e.JSONPointer.Tokens()), ".")
		wrong, own := errors.AsType[valueError](e.Err)
		switch {
		case errors.Is(e.Err, json.ErrUnknownName):
			return badRequest(field, "unknown field %q", field)
		case own:
			return badRequest(field, "%s must be %s", field, string(wrong))
		case e.GoType != nil && field != "" && len(e.JSONValue) > 0:
			return badRequest(field, "%s must be %s, not %.64s", field, kindWords[e.GoType.Kind()], e.JSONValue)
		case e.GoType != nil && field != "":
			return badRequest(field, "%s must be %s", field, kindWords[e.GoType.Kind()])
		}
		return badRequest(field, "the parameters must be a JSON object")
	}
	if e, ok := errors.AsType[*jsontext.SyntacticError](err); ok && errors.Is(e.Err, jsontext.ErrDuplicateName) {
		field := e.JSONPointer.LastToken()
		return badRequest(field, "%s is given twice", field)
	}
	return badRequest("", "invalid JSON: %s", strings.TrimPrefix(err.Error(), "jsontext: "))
}

// unmarshalHead reads only the fields that all messages of the lease channel have.
func unmarshalHead(text []byte, h *head) error {
	err := explain(json.Unmarshal(text, h))
	if err == nil && (h.Ref == "" || len(h.Ref) > refMax) {
		err = badRequest("ref", "ref must be a string of 1 to %d bytes", refMax)
	}
	return err
}

// kindWords describe the values of a field.
var kindWords = map[reflect.Kind]string{
	reflect.String: "a string", reflect.Bool: "true or false", reflect.Int: "an integer", reflect.Int64: "an integer",
	reflect.Map: "an object", reflect.Struct: "an object", reflect.Slice: "a list",
}

// valueError says what a value must be. Types that have their own UnmarshalJSON return it.
type valueError string

func (e valueError) Error() string { return string(e) }

// duration is written with its unit: "25s", "1h30m". Only 0 needs none.
type duration time.Duration

func (d *duration) UnmarshalJSON(text []byte) error {
	v, err := parse.Duration(unquote(text))
	switch invalid, _ := errors.AsType[*parse.Error](err); {
	case string(text) == "null":
	case invalid != nil:
		return valueError(invalid.Expected())
	case v < 0:
		return valueError("a duration that is not negative")
	}
	*d = duration(v)
	return nil
}

func (d duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// String writes 1h where time.Duration writes 1h0m0s.
func (d duration) String() string { return parse.FormatDuration(time.Duration(d)) }

// unquote returns the content of a JSON string, and any other value as it is written.
func unquote(value []byte) string {
	if text, err := jsontext.AppendUnquote(make([]byte, 0, 32), value); err == nil {
		return string(text)
	}
	return string(value)
}

// lifetime is a duration that cannot be written as 0, which stands for the default and would be misunderstood as no time, or for ever.
type lifetime duration

func (l *lifetime) UnmarshalJSON(text []byte) error {
	if err := (*duration)(l).UnmarshalJSON(text); err != nil || *l > 0 || string(text) == "null" {
		return err
	}
	return valueError("more than 0; leave it out for the default")
}

func (l lifetime) MarshalText() ([]byte, error) { return duration(l).MarshalText() }

// within refuses a duration above a limit.
func (d duration) within(field string, most time.Duration) error {
	if time.Duration(d) > most {
		return badRequest(field, "%s may be up to %s", field, duration(most))
	}
	return nil
}

// permits is how many permits a request asks for: a number, "all_free", or of several semaphores {"gpu":2,"licence":1}.
// The zero value is one permit.
type permits struct {
	count   int
	allFree bool
	of      map[string]int
}

func (p *permits) UnmarshalJSON(text []byte) error {
	switch {
	case string(text) == `"all_free"`:
		p.allFree = true
	case text[0] == '{':
		if json.Unmarshal(text, &p.of) != nil || len(p.of) == 0 {
			return valueError(`an object of numbers, such as {"gpu":2,"licence":1}`)
		}
	case json.Unmarshal(text, &p.count) != nil || p.count < 1:
		return valueError(fmt.Sprintf(`an integer of at least 1, or "all_free", not %.64s`, text))
	}
	return nil
}

// amount is a number of at least 1. In a PATCH, a string with a sign changes what is there: "+5".
type amount uint

func (a *amount) UnmarshalJSON(text []byte) error {
	if string(text) == "null" {
		*a = 0 // the default
		return nil
	}
	written, relative := unquote(text), text[0] == '"'
	n, err := parse.Int(written)
	if err != nil || relative && strings.IndexAny(written, "+- ") != 0 { // in a form, a plus means a space
		return valueError(fmt.Sprintf(`an integer of at least 1, or a change such as "+5", not %.64s`, text))
	}
	if relative {
		n += int(*a)
	}
	if n < 1 {
		return valueError(fmt.Sprintf("at least 1, not %d", n))
	}
	*a = amount(n)
	return nil
}

// nameOf returns the name of the semaphore or policy in the path, or that in ?name= if the path has "-". "" if the path has no name.
func nameOf(r *http.Request) string {
	name := r.PathValue("name")
	if name == "-" {
		if query := r.URL.Query(); query.Has("name") {
			return query.Get("name")
		}
	}
	return name
}

// ask makes the request for the engine, which checks whether the semaphores allow it.
func (q *acquireRequest) ask(name string, who *principal, holder engine.Holder, most time.Duration) (engine.Acquire, error) {
	a := engine.Acquire{
		Key: q.Key, AllFree: q.Permits.allFree, Wait: waitUsual, Priority: min(q.Priority, who.PriorityMax), Limit: q.Limit,
		Holder: holder, Cost: q.Cost, Attributes: q.Attributes, Supersede: q.Supersede, SupersedeHolders: q.SupersedeHolders,
	}
	if a.Holder.Name = q.Holder; q.Holder == "" {
		a.Holder.Name = holder.Principal + "@" + holder.Address
	}
	switch {
	case q.Priority < -priorityMax || q.Priority > priorityMax: // the token's limit lowers it, but refuses nothing
		return a, badRequest("priority", "priority must be from %d to %d", -priorityMax, priorityMax)
	case name != "" && q.Permits.of != nil:
		return a, badRequest("permits", "permits of several semaphores are for /v1/acquire, without a name")
	case name != "":
		a.Wants = []engine.Want{{Semaphore: name, Permits: max(q.Permits.count, 1)}}
		if a.AllFree {
			a.Wants[0].Permits, a.Wait = 0, 0
		}
	case q.Permits.of == nil:
		return a, badRequest("permits", `permits must name the semaphores: {"gpu":2,"licence":1}`)
	default:
		for _, semaphore := range slices.Sorted(maps.Keys(q.Permits.of)) {
			a.Wants = append(a.Wants, engine.Want{Semaphore: semaphore, Permits: q.Permits.of[semaphore]})
		}
	}
	for _, want := range a.Wants {
		if err := who.mayUse(want.Semaphore); err != nil {
			return a, err
		}
	}
	if q.Wait != nil && !a.AllFree {
		a.Wait = time.Duration(*q.Wait)
		if err := q.Wait.within("wait", most); err != nil {
			return a, err
		}
	}
	var err error
	if a.TTL, err = ttlOf(q.TTL, who); err != nil {
		return a, err
	}
	if err := q.applyDeprecated(&a); err != nil {
		return a, err
	}
	return a, policies.CheckAttributes(q.Attributes)
}

// askHeld is ask for a lease that lives as long as a connection.
func (q *holdRequest) askHeld(name string, who *principal, holder engine.Holder) (engine.Acquire, error) {
	ask, err := q.ask(name, who, holder, waitMaxHeld)
	switch {
	case err != nil:
		return ask, err
	case ask.TTL == engine.Never:
		return ask, badRequest("ttl", "ttl must not be 0 here: the lease lives as long as the connection")
	}
	return ask, q.Grace.within("grace", graceMax)
}

// ttlOf returns a TTL for the engine: 0 if none was given, and Never if it was 0. That is for operators, since a lease without an end
// that is forgotten stays for ever.
func ttlOf(ttl *duration, who *principal) (time.Duration, error) {
	switch {
	case ttl == nil:
		return 0, nil
	case *ttl > 0:
		return time.Duration(*ttl), nil
	case who.may(scopeOperate) != nil:
		return 0, newProblem(kindForbidden, "a lease that never expires (ttl=0) needs a token with the scope operate")
	}
	return engine.Never, nil
}

// wantsText reports whether a client prefers text/plain to JSON, as scripts do.
func wantsText(r *http.Request) bool {
	for _, accept := range r.Header["Accept"] {
		for media := range strings.SplitSeq(accept, ",") {
			media, _, _ = strings.Cut(media, ";")
			switch strings.ToLower(strings.TrimSpace(media)) {
			case "text/plain":
				return true
			case "application/json", "application/problem+json":
				return false
			}
		}
	}
	return false
}
