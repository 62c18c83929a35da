package usage

// This file estimates a call's tokens from its request. Say the JSON has 4,000 bytes of text, "max_tokens": 500 and
// "n": 2, which asks for two answers (choices). The estimate is then 1,000 tokens of input and 1,000 of output.

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"errors"
	"io"
	"net"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

const (
	bytesPerToken = 4
	// choicesMax is OpenAI's limit. It keeps the estimate from overflowing.
	choicesMax = 128
	// chunkBytesMax is the largest piece of Call.Body.
	chunkBytesMax = 64 << 10

	// vertexCounting ends the path that counts tokens for Claude on Vertex. The model is in the body.
	vertexCounting = "/models/count-tokens:rawPredict"
)

var (
	outputFields = []string{
		".max_tokens", ".max_completion_tokens", ".max_output_tokens", ".options.num_predict",
		".generationConfig.maxOutputTokens", ".generation_config.max_output_tokens",
	}
	choicesFields = []string{".n", ".generationConfig.candidateCount", ".generation_config.candidate_count"}
	// tokenArrays are the paths at which a prompt may be given as token ids instead of text.
	tokenArrays = []string{".input[]", ".input[][]", ".prompt[]", ".prompt[][]"}

	// notText are the keys of media, files, opaque state and markup. Gemini accepts each of its keys in two spellings.
	// A value with a space is text all the same, as in Anthropic's documents.
	notText = []string{
		"data", "images[]", "image_url", "url", "file_data", "result",
		"bytesBase64Encoded", "bytes_base64_encoded", "encodedVideo", "encoded_video",
		"imageBytes", "image_bytes", "videoBytes", "video_bytes",
		"consentAudio", "consent_audio", "voiceSampleAudio", "voice_sample_audio",
		"encrypted_content", "encrypted_edit_state", "encrypted_index", "encrypted_stdout", "signature",
		"thoughtSignature", "thought_signature", "continuationToken", "continuation_token",
		"role", "type", "model", "media_type", "mimeType", "mime_type", "encoding_format",
	}

	// modelInPath matches the paths of Gemini, and of Claude on Vertex.
	modelInPath  = regexp.MustCompile(`/models/([^/]+):[A-Za-z]+$`)
	countingPath = regexp.MustCompile(
		`(/messages/count_tokens|/responses/input_tokens|/models/[^/]+:countTokens|` + vertexCounting + `)$`)
	storedCompletionPath = regexp.MustCompile(`/chat/completions/[\w-]+$`)
	// generatingPath matches the endpoints at which OpenAI, Azure, Anthropic and Gemini can stream a model's reply.
	generatingPath = regexp.MustCompile(`(/(v1|v1beta1?|openai)/(messages|responses|completions|interactions)|` +
		`/chat/completions|:streamGenerateContent|:streamRawPredict)$`)

	// deploymentInPath matches the paths of Azure. The upstream's URL may end in /openai.
	deploymentInPath = regexp.MustCompile(`(?i)(?:^|/openai)/deployments/([^/]+)/`)
)

// ErrTwoModels means that the upstream might use another model than the one whose limit applies.
var ErrTwoModels = errors.New("the request names its model twice")

// Call is a request to a model API.
type Call struct {
	// Body has as much of the body as was read. It is in chunks, because one growing slice would leave several times
	// its size as garbage.
	Body net.Buffers
	// Size is the number of bytes that were put into Body.
	Size int
	// Model is empty if the request names none.
	Model    string
	Estimate Tokens
	// Streams means that a lenient server may stream the reply. The request has a field "stream", in upper or lower
	// case, whose value is neither false nor null.
	Streams bool

	// models counts how often the request names a model.
	models                        int
	textBytes, outputMax, choices int64
	// streamIsTrue is stricter than Streams: the field is in lower case, and its value is true.
	streamIsTrue bool
	// beyondMetadata means that the document has a field other than metadata.
	beyondMetadata bool
	// text measures the current string.
	text textSize
	// usageEdit makes stream_options ask for the usage. It is zero if the request has no stream_options.
	usageEdit edit
	// memberEdit sets the last include_usage in stream_options to true.
	memberEdit edit
	// lastMember is the offset of the last other value in stream_options.
	lastMember int
	// end is the offset at which the JSON document ends, or 0 if there is none.
	end int
}

// edit replaces the bytes of Call.Body from start to end by text. Without a text, nothing is to be changed.
type edit struct {
	start, end int
	text       string
}

// textSize measures a JSON string that arrives in pieces, as it would be after decoding.
type textSize struct {
	bytes    int
	hasSpace bool
	// escape has the bytes of an unfinished escape sequence.
	escape []byte
}

func (t *textSize) write(p []byte) {
	t.hasSpace = t.hasSpace || bytes.IndexByte(p, ' ') >= 0
	for _, c := range p {
		switch {
		case len(t.escape) == 0 && c != '\\', len(t.escape) == 1 && c != 'u':
			t.bytes++
			t.escape = t.escape[:0]
		case len(t.escape) < len(`\u000`):
			t.escape = append(t.escape, c)
		default:
			t.bytes += encodedSize(append(t.escape[len(`\u`):], c))
			t.escape = t.escape[:0]
		}
	}
}

// encodedSize returns how many bytes of UTF-8 the four hex digits of an escape sequence stand for.
func encodedSize(digits []byte) int {
	var code [2]byte
	_, _ = hex.Decode(code[:], digits) // The upstream will refuse invalid digits.
	if r := rune(code[0])<<8 | rune(code[1]); !utf16.IsSurrogate(r) {
		return utf8.RuneLen(r)
	}
	return utf8.UTFMax / 2
}

// tokensIn estimates the tokens in size bytes of text.
func tokensIn(size int64) int64 { return (size + bytesPerToken - 1) / bytesPerToken }

// Free reports whether requests with this method use no tokens.
func Free(method string) bool {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodDelete:
		return true
	}
	return false
}

// Generates reports whether the head of r shows a call to a model whose reply can be a stream.
func Generates(r *http.Request) bool {
	return r.Method == http.MethodPost && generatingPath.MatchString(path.Clean(r.URL.Path))
}

// TakesOneDocument reports whether a cleaned path is a model's endpoint, whose body is never a file of JSON lines.
func TakesOneDocument(path string) bool {
	return generatingPath.MatchString(path) || modelInPath.MatchString(path) || strings.HasSuffix(path, "/v1/embeddings")
}

// OnlyCounts reports whether sent, an uncleaned path, is an endpoint that counts a prompt's tokens without running it.
// A path with a semicolon never is, since some servers ignore what follows the semicolon.
func OnlyCounts(sent string) bool {
	return !strings.Contains(sent, ";") && countingPath.MatchString(path.Clean(sent))
}

// IsStoredCompletion reports whether a path, as it was sent, has the form /chat/completions/ID.
func IsStoredCompletion(sent string) bool {
	return !strings.Contains(sent, ";") && storedCompletionPath.MatchString(sent)
}

// OnlyLabels reports whether the body is JSON with nothing but metadata, so that it has no prompt to run.
func (c *Call) OnlyLabels() bool { return c.end > 0 && !c.beyondMetadata }

// OmitsUsage reports whether streams at a cleaned path report their usage only with stream_options.include_usage.
func OmitsUsage(path string) bool { return strings.HasSuffix(path, "/completions") }

// Deployment returns the deployment of Azure OpenAI that a cleaned path names, or "".
func Deployment(path string) string {
	if m := deploymentInPath.FindStringSubmatch(path); m != nil {
		return m[1]
	}
	return ""
}

// ReadCall reads the body of a request for a cleaned path, until the JSON document ends or the body proves not to be
// JSON. It cannot stop earlier, because OpenAI's SDK sends the model after the messages, and a second model can stand
// anywhere. It fails with body's error or ErrTwoModels, and even then returns a Call whose Body has the bytes read.
func ReadCall(path string, body io.Reader) (*Call, error) {
	c := &Call{}
	s := scanner{visitText: c.text.write}
	s.visit = func(v value) {
		c.visit(v)
		c.visitOptions(v)
		c.text = textSize{escape: c.text.escape[:0]}
		s.stopped = c.end > 0
	}
	var chunk []byte
	for !s.stopped {
		if len(chunk) == cap(chunk) {
			chunk = make([]byte, 0, min(max(bytes.MinRead, c.Size), chunkBytesMax))
			c.Body = append(c.Body, chunk)
		}
		room := chunk[len(chunk):cap(chunk)]
		n, err := body.Read(room)
		chunk = chunk[:len(chunk)+n]
		c.Body[len(c.Body)-1] = chunk
		c.Size += n
		s.write(room[:n])
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return c, err
		}
	}
	choices := min(max(1, c.choices), choicesMax)
	c.Estimate = Tokens{Input: max(1, tokensIn(c.textBytes)), Output: c.outputMax * choices}
	if m := modelInPath.FindStringSubmatch(path); m != nil && m[1] != c.Model && m[0] != vertexCounting {
		c.Model = m[1]
		c.models++
	}
	if c.models > 1 {
		return c, ErrTwoModels
	}
	return c, nil
}

func (c *Call) visit(v value) {
	if len(v.path) > 0 && string(v.path) != ".metadata" && !bytes.HasPrefix(v.path, []byte(".metadata.")) {
		c.beyondMetadata = true
	}
	isUnquotedScalar := !v.quoted && v.text != nil
	switch {
	case len(v.path) == 0:
		c.end = v.end
	case bytes.EqualFold(v.path, []byte(".model")): // Servers written in Go ignore the case of keys.
		if v.quoted {
			c.Model = strings.TrimPrefix(string(unescape(v.text)), "models/")
		}
		c.models++
	case bytes.EqualFold(v.path, []byte(".stream")):
		c.Streams = c.Streams || (!v.is("false") && !v.is("null"))
		if string(v.path) == ".stream" {
			c.streamIsTrue = string(v.text) == "true"
		}
	case v.at(outputFields):
		n, _ := parseAmount(string(v.text))
		c.outputMax = max(c.outputMax, n)
	case v.at(choicesFields):
		c.choices, _ = parseAmount(string(v.text))
	case isUnquotedScalar && v.at(tokenArrays):
		c.textBytes += bytesPerToken
	case v.quoted && (c.text.hasSpace || !slices.ContainsFunc(notText, v.hasKey)):
		c.textBytes += int64(c.text.bytes)
	}
}

// visitOptions works out the edit that makes stream_options ask for the usage. The members of an object are visited
// before the object. If a key is repeated, the last one counts.
func (c *Call) visitOptions(v value) {
	switch {
	case string(v.path) == ".stream_options.include_usage" && v.is("true"):
		c.memberEdit = edit{start: v.start, end: v.start}
	case string(v.path) == ".stream_options.include_usage":
		c.memberEdit = edit{start: v.start, end: v.end, text: "true"}
	case bytes.HasPrefix(v.path, []byte(".stream_options.")):
		c.lastMember = v.start
	case string(v.path) != ".stream_options":
	case c.memberEdit.start > v.start:
		c.usageEdit = c.memberEdit
	case c.lastMember > v.start:
		c.usageEdit = edit{start: v.end - 1, end: v.end - 1, text: `,"include_usage":true`}
	case v.object, v.is("null"):
		c.usageEdit = edit{start: v.start, end: v.end, text: `{"include_usage":true}`}
	default: // The upstream will refuse options of any other type.
		c.usageEdit = edit{start: v.start, end: v.start}
	}
}

// AskForUsage sets stream_options.include_usage in the Body of a stream that lacks it, and reports whether it did. The
// other fields keep their bytes. Call it at most once.
func (c *Call) AskForUsage() bool {
	e := cmp.Or(c.usageEdit, edit{start: c.end - 1, end: c.end - 1, text: `,"stream_options":{"include_usage":true}`})
	if !c.streamIsTrue || c.end == 0 || e.text == "" {
		return false
	}
	c.Body = slices.Concat(c.slice(0, e.start), net.Buffers{[]byte(e.text)}, c.slice(e.end, c.Size))
	c.Size += len(e.text) - (e.end - e.start)
	return true
}

// slice returns the bytes of Body from start to end, without copying them.
func (c *Call) slice(start, end int) (chunks net.Buffers) {
	for _, chunk := range c.Body {
		if start < len(chunk) && end > 0 {
			chunks = append(chunks, chunk[max(0, start):min(end, len(chunk))])
		}
		start -= len(chunk)
		end -= len(chunk)
	}
	return chunks
}
