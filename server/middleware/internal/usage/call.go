package usage

// This file estimates a call's tokens from its request. Say the JSON has 4,000 bytes of text, "max_tokens": 500 and
// "n": 2, which asks for two answers (choices). The estimate is then 1,000 tokens of input and 1,000 of output.

import (
	"bytes"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
)

const (
	bytesPerToken = 4
	// choicesMax is OpenAI's limit. It keeps the estimate from overflowing.
	choicesMax = 128
	// chunkBytesMax is the largest piece of Call.Body.
	chunkBytesMax = 64 << 10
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
	text    textSize
	options streamOptions
	// end is the offset at which the JSON document ends, or 0 if there is none.
	end int
}

// tokensIn estimates the tokens in size bytes of text.
func tokensIn(size int64) int64 { return (size + bytesPerToken - 1) / bytesPerToken }

// OnlyLabels reports whether the body is JSON with nothing but metadata, so that it has no prompt to run.
// The path alone must not make a call free: another upstream may run a prompt where OpenAI only edits metadata.
func (c *Call) OnlyLabels() bool { return c.end > 0 && !c.beyondMetadata }

// ReadCall reads the body of a request for a cleaned path, until the JSON document ends or the body proves not to be
// JSON. It cannot stop earlier, because OpenAI's SDK sends the model after the messages, and a second model can stand
// anywhere. It fails with body's error or ErrTwoModels, and even then returns a Call whose Body has the bytes read.
func ReadCall(path string, body io.Reader) (*Call, error) {
	c := &Call{}
	s := scanner{visitText: c.text.write}
	s.visit = func(v value) {
		c.visit(v)
		c.options.visit(v)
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
