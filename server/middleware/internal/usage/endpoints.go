package usage

// This file tells the endpoints of model APIs apart by a request's method and path.

import (
	"net/http"
	"path"
	"regexp"
	"strings"
)

// vertexCounting ends the path that counts tokens for Claude on Vertex. The model is in the body.
const vertexCounting = "/models/count-tokens:rawPredict"

var (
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
	return r.Method == http.MethodPost && IsGeneratingPath(r.URL.Path)
}

// IsGeneratingPath reports whether sent, an uncleaned path, is an endpoint at which a model's reply can be a stream.
func IsGeneratingPath(sent string) bool { return generatingPath.MatchString(path.Clean(sent)) }

// TakesOneDocument reports whether a cleaned path is a model's endpoint, whose body is never a file of JSON lines.
func TakesOneDocument(path string) bool {
	return generatingPath.MatchString(path) || modelInPath.MatchString(path) ||
		strings.HasSuffix(path, "/v1/embeddings")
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

// OmitsUsage reports whether streams at a cleaned path report their usage only with stream_options.include_usage.
func OmitsUsage(path string) bool { return strings.HasSuffix(path, "/completions") }

// Deployment returns the deployment of Azure OpenAI that a cleaned path names, or "".
func Deployment(path string) string {
	if m := deploymentInPath.FindStringSubmatch(path); m != nil {
		return m[1]
	}
	return ""
}
