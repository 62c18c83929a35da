package usage

// This file reads the token counts in a model's reply, without knowing the provider. It records each field that any
// provider uses, by its path in the scanner's notation, and in the end takes the format with the highest sum.

import (
	"bytes"
	"slices"
	"strings"
	"time"
)

// replyFormats has, for each API, the fields that add up to a reply's input and output tokens. A path with [] stands
// for the sum over all entries of that list.
var replyFormats = []struct{ input, output []string }{
	{ // OpenAI: chat, completions and embeddings
		[]string{".usage.prompt_tokens"},
		[]string{".usage.completion_tokens"},
	},
	{ // OpenAI's responses and images leave the tokens of the image tool and of SVG authoring out of their usage.
		[]string{
			".usage.input_tokens",
			".tool_usage.image_gen.input_tokens",
			".svg_usage.input_tokens",
			".output[].svg_usage.input_tokens",
		},
		[]string{
			".usage.output_tokens",
			".tool_usage.image_gen.output_tokens",
			".svg_usage.output_tokens",
			".output[].svg_usage.output_tokens",
		},
	},
	{ // Anthropic
		[]string{
			".usage.input_tokens",
			".usage.cache_creation_input_tokens",
			".usage.cache_read_input_tokens",
			sideInput,
		},
		[]string{".usage.output_tokens", sideOutput},
	},
	{ // Only Anthropic's iterations have the attempts that a model declined before a fallback model answered.
		[]string{
			".usage.iterations[].input_tokens",
			".usage.iterations[].cache_creation_input_tokens",
			".usage.iterations[].cache_read_input_tokens",
		},
		[]string{".usage.iterations[].output_tokens"},
	},
	{ // Gemini
		[]string{".usageMetadata.promptTokenCount", ".usageMetadata.toolUsePromptTokenCount"},
		[]string{".usageMetadata.candidatesTokenCount", ".usageMetadata.thoughtsTokenCount"},
	},
	{ // Gemini: interactions
		[]string{".usage.total_input_tokens", ".usage.total_tool_use_tokens"},
		[]string{".usage.total_output_tokens", ".usage.total_thought_tokens"},
	},
	{ // Gemini: the deltas in a stream of interactions
		[]string{".metadata.total_usage.total_input_tokens", ".metadata.total_usage.total_tool_use_tokens"},
		[]string{".metadata.total_usage.total_output_tokens", ".metadata.total_usage.total_thought_tokens"},
	},
	{ // Vertex counts the input of each embedding.
		[]string{".predictions[].embeddings.statistics.token_count"},
		nil,
	},
	{ // Ollama
		[]string{".prompt_eval_count"},
		[]string{".eval_count"},
	},
}

// totalField is all that some imitations of OpenAI's API report, or the only place where they count reasoning.
const totalField = ".usage.total_tokens"

// Anthropic's totals leave out side iterations, which are the entries of a list that summarise a conversation or ask an
// advisor model. reply.counts has their sums under the made-up fields sideInput and sideOutput.
const (
	iterationsField       = ".usage.iterations"
	sideInput, sideOutput = "side input", "side output"
)

// textFields are the paths of a model's output text, except where OpenAI's Responses API repeats text already streamed.
var textFields = []string{
	// OpenAI and its imitations
	".choices[].delta.content",
	".choices[].delta.reasoning_content",
	".choices[].delta.reasoning",
	".choices[].delta.tool_calls[].function.arguments",
	".choices[].message.content",
	".choices[].text",
	".delta",
	".output[].content[].text",

	// Anthropic, and Gemini's interactions
	".delta.text",
	".delta.thinking",
	".delta.partial_json",
	".content[].text",

	// Gemini
	".candidates[].content.parts[].text",
	"[].candidates[].content.parts[].text",

	// Ollama
	".message.content",
	".message.thinking",
	".response",
	".thinking",
}

var (
	// envelopes are the prefixes that the streams of OpenAI, Anthropic and Gemini add to the paths of replyFormats.
	envelopes   = []string{".response", ".message", ".interaction", "[]"}
	finalEvents = []string{
		"response.completed",
		"response.incomplete",
		"message_stop",
		"interaction.completed",
		"interaction.cancelled",
	}
	errorEvents = []string{"error", "response.failed"}
	countFields = func() []string {
		fields := []string{totalField}
		for _, f := range replyFormats {
			fields = slices.Concat(fields, f.input, f.output)
		}
		return slices.Compact(slices.Sorted(slices.Values(fields)))
	}()
)

// reply collects the token counts in a model's reply. A stream reports running totals, so the latest count wins.
type reply struct {
	// counts is indexed by field.
	counts map[string]int64
	// partial means that Anthropic's message_start has come, but not yet the message_delta with the real output count.
	partial bool
	// final means that the last event of a stream has come.
	final bool
	// failed means that the reply has ended in an error, so no more counts will come.
	failed bool
	// written counts the bytes of textFields.
	written int64

	// sums add up the entries of the current event's lists, by field.
	sums map[string]int64
	// iteration has the tokens of the current entry of iterationsField.
	iteration Tokens
	// side is true if that entry is a side iteration.
	side bool

	// errorText belongs to the current event.
	errorText errorText
	// delay is what an error event has asked for because of a rate limit.
	delay time.Duration
	// cause is the cause of the error in which the reply has ended.
	cause Cause

	// hasCounts, hasChoices and hasError say what the current event contains.
	hasCounts, hasChoices, hasError bool
}

func (r *reply) visit(v value) {
	r.errorText.visit(v)
	switch string(v.path) {
	case ".type", ".event_type":
		r.final = slices.Contains(finalEvents, string(v.text))
		r.hasError = r.hasError || slices.Contains(errorEvents, string(v.text))
		r.partial = string(v.text) == "message_start" || (r.partial && string(v.text) != "message_delta")
	case ".eval_count":
		r.final = true
	case "[]": // a chat stream ends with [DONE], which the scanner takes for an array
		r.final = r.final || v.is("DONE")
	case ".choices[]":
		r.hasChoices = true
	case ".error", ".error.message", "[].error.message":
		// An error counts as a choice, so that Meter does not hide it as an event that has only usage.
		r.hasChoices = true
		r.hasError = r.hasError || (v.quoted && len(v.text) > 0) // a reply that succeeds may have "error": null
	case "":
		r.endEvent()
	}
	// Skip the numbers in arrays early, since an embedding has thousands of them.
	if !v.quoted && v.text != nil && bytes.HasSuffix(v.path, []byte("[]")) {
		return
	}
	if v.quoted && v.at(textFields) {
		r.written += int64(v.end - v.start - len(`""`))
	}
	for _, envelope := range envelopes {
		v.path = bytes.TrimPrefix(v.path, []byte(envelope))
	}
	if field, ok := bytes.CutPrefix(v.path, []byte(iterationsField)); ok {
		r.visitIterations(field, v.text)
	}
	for _, field := range countFields {
		if field != string(v.path) {
			continue
		}
		switch n, ok := parseAmount(string(v.text)); {
		case strings.Contains(field, "[]"):
			r.add(field, n)
		case ok && (n > 0 || r.counts[field] == 0): // A zero does not erase an earlier count.
			r.counts[field] = n
			r.hasCounts = true
		}
	}
}

// endEvent takes in what a complete event or a whole reply has said.
func (r *reply) endEvent() {
	// Only a rate limit's delay counts. Other errors may quote the request, so a caller could plant "retry in 1h" there
	// and stop all other callers.
	if r.hasError && r.errorText.rateLimited {
		r.delay = max(r.delay, r.errorText.delay)
	}
	// A stream has not failed if any event other than its final one follows the error.
	r.failed = r.hasError || (r.failed && r.final)
	r.cause = max(r.cause, r.errorText.cause)
	if !r.failed {
		r.cause = CauseNone
	}
	r.errorText = errorText{}
	r.hasError = false
	for field, sum := range r.sums { // A later event lists all entries again.
		r.counts[field] = max(r.counts[field], sum)
	}
	clear(r.sums)
}

func (r *reply) add(field string, n int64) { r.sums[field] = min(r.sums[field]+n, amountMax) }

// visitIterations adds up the side iterations in iterationsField.
func (r *reply) visitIterations(field, text []byte) {
	switch string(field) {
	case "[].type":
		r.side = string(text) == "compaction" || string(text) == "advisor_message"
	case "[].input_tokens", "[].cache_creation_input_tokens", "[].cache_read_input_tokens":
		n, _ := parseAmount(string(text))
		r.iteration.Input = min(r.iteration.Input+n, amountMax)
	case "[].output_tokens":
		r.iteration.Output, _ = parseAmount(string(text))
	case "[]": // the entry is complete
		if r.side {
			r.add(sideInput, r.iteration.Input)
			r.add(sideOutput, r.iteration.Output)
		}
		r.iteration = Tokens{}
		r.side = false
	}
}

// tokens returns the counts of the format with the highest sum, since a gateway may report the same tokens in several
// formats. If the reply has failed, the counts are complete only if it had no output text. Otherwise they are complete
// unless they are partial or all zero.
func (r *reply) tokens() (most Tokens, complete bool) {
	sum := func(fields []string) (n int64) {
		for _, field := range fields {
			n += r.counts[field]
		}
		return n
	}
	for _, f := range replyFormats {
		if t := (Tokens{sum(f.input), sum(f.output)}); t.Input+t.Output > most.Input+most.Output {
			most = t
		}
	}
	if most == (Tokens{}) {
		most.Input = r.counts[totalField]
	}
	most.Output = max(most.Output, r.counts[totalField]-most.Input)
	if r.failed {
		return most, r.written == 0
	}
	return most, most != Tokens{} && !r.partial
}
