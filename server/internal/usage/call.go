package usage

// This file estimates a call's tokens from its request. Say the JSON has 4,000 bytes of text, "max_tokens": 500 and
// "n": 2, which asks for two answers (choices). The estimate is then 1,000 tokens of input and 1,000 of output.

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
)

const (
	bytesPerToken = 4
	// choicesMax is OpenAI's limit. It keeps the estimate from overflowing.
	choicesMax = 128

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

	// deploymentInPath matches the paths of Azure. The upstream's URL may end in /openai.
	deploymentInPath = regexp.MustCompile(`(?i)(?:^|/openai)/deployments/([^/]+)/`)
)

// ErrTwoModels means that the upstream might use another model than the one whose limit applies.
var ErrTwoModels = errors.New("the request names its model twice")

// Call is a request to a model API.
type Call struct {
	// Body has as much of the body as was read.
	Body []byte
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
	// options has the offsets of the value of stream_options in Body.
	options value
	// end is the offset at which the JSON document ends, or 0 if there is none.
	end int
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
	var s scanner
	s.visit = func(v value) {
		c.visit(v)
		s.stopped = c.end > 0
	}
	for !s.stopped {
		read := len(c.Body)
		c.Body = slices.Grow(c.Body, bytes.MinRead)
		n, err := body.Read(c.Body[read:cap(c.Body)])
		c.Body = c.Body[:read+n]
		s.write(c.Body[read:])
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
	var text []byte
	if raw := c.Body[v.start:v.end]; raw[0] == '"' {
		text = raw[1 : len(raw)-1]
	}
	path := string(v.path)
	if path != "" && path != ".metadata" && !strings.HasPrefix(path, ".metadata.") {
		c.beyondMetadata = true
	}
	key := path[strings.LastIndexByte(path, '.')+1:]
	isUnquotedScalar := text == nil && v.text != nil
	switch {
	case path == "":
		c.end = v.end
	case strings.EqualFold(path, ".model"): // Servers written in Go ignore the case of keys.
		c.Model = strings.TrimPrefix(string(unescape(text)), "models/")
		c.models++
	case strings.EqualFold(path, ".stream"):
		raw := string(c.Body[v.start:v.end])
		c.Streams = c.Streams || (raw != "false" && raw != "null")
		if path == ".stream" {
			c.streamIsTrue = string(v.text) == "true"
		}
	case path == ".stream_options":
		c.options = value{start: v.start, end: v.end}
	case slices.Contains(outputFields, path):
		n, _ := parseAmount(string(v.text))
		c.outputMax = max(c.outputMax, n)
	case slices.Contains(choicesFields, path):
		c.choices, _ = parseAmount(string(v.text))
	case isUnquotedScalar && slices.Contains(tokenArrays, path):
		c.textBytes += bytesPerToken
	case !slices.Contains(notText, key) || bytes.IndexByte(text, ' ') >= 0:
		c.textBytes += int64(len(unescape(text)))
	}
}

// AskForUsage sets stream_options.include_usage in the Body of a stream that lacks it, and reports whether it did. The
// other fields keep their bytes. Call it at most once.
func (c *Call) AskForUsage() bool {
	if !c.streamIsTrue || c.end == 0 {
		return false
	}
	if c.options.end == 0 {
		c.Body = slices.Insert(c.Body, c.end-1, []byte(`,"stream_options":{"include_usage":true}`)...)
		return true
	}
	var options map[string]any
	if json.Unmarshal(c.Body[c.options.start:c.options.end], &options) != nil || options["include_usage"] == true {
		return false
	}
	if options == nil {
		options = map[string]any{}
	}
	options["include_usage"] = true
	text, _ := json.Marshal(options) // it came from JSON
	c.Body = slices.Replace(c.Body, c.options.start, c.options.end, text...)
	return true
}
