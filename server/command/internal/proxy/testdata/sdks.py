"""Four providers' SDKs call a stand-in that is built from their own types.

It prints the stand-in's URL and reads the proxy's. Each call has a model of its own, which it prints, and uses 3,500 tokens.
"""

import json
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import anthropic
import ollama
import openai
from anthropic import types as claude
from anthropic.types import beta
from google import genai
from google.genai import interactions
from google.genai._interactions_errors import RateLimitError
from openai.types import chat, responses


def build(kind: Any, **fields: Any) -> Any:
    """Returns an SDK's type as it is on the wire. Fields may be missing, but not unknown."""
    assert fields.keys() <= kind.model_fields.keys(), (kind, fields)
    return {kind.model_fields[name].alias or name: value for name, value in fields.items()}


def reply_with_side_tokens(model: str) -> Any:
    """Returns a reply in which 1,100 of the tokens lie outside the totals, or None if the model is not one for that."""
    totals, side = {"input_tokens": 2000, "output_tokens": 400}, {"input_tokens": 1000, "output_tokens": 100}
    usage = build(responses.ResponseUsage, **totals, total_tokens=2400)
    if model == "image-tool":
        tools = build(responses.response.ToolUsage, image_gen=build(responses.response.ToolUsageImageGen, **side))
        return build(responses.Response, output=[], usage=usage, tool_usage=tools)
    if model == "svg-tool":
        item = build(responses.response_output_item.ImageGenerationCall, type="image_generation_call", svg_usage=side)
        return build(responses.Response, output=[item], usage=usage)
    if model == "svg":
        return build(openai.types.ImagesResponse, usage=usage, svg_usage=build(openai.types.images_response.SvgUsage, **side))
    attempt, advisor, fallback = beta.BetaMessageIterationUsage, beta.BetaAdvisorMessageIterationUsage, beta.BetaFallbackMessageIterationUsage
    iterations = {
        "advisor": [build(attempt, type="message", **totals), build(advisor, type="advisor_message", **side)],
        "fallback": [build(attempt, type="message", **side), build(fallback, type="fallback_message", **totals)],
    }
    if model in iterations:
        return build(beta.BetaMessage, type="message", content=[], usage=build(beta.BetaUsage, **totals, iterations=iterations[model]))
    return None


def reply(path: str, request: dict[str, Any]) -> tuple[Any, list[Any]]:
    """Returns the plain reply and the events of the streamed one."""
    if whole := reply_with_side_tokens(request.get("model", "")):
        return whole, []
    text = {"role": "assistant", "content": "Hi"}
    if path.endswith("/completions"):
        usage = build(openai.types.CompletionUsage, prompt_tokens=3000, completion_tokens=500, total_tokens=3500)
        events = [build(chat.ChatCompletionChunk, choices=[{"delta": text}], usage=None)]
        if request.get("stream_options", {}).get("include_usage"):
            events.append(build(chat.ChatCompletionChunk, choices=[], usage=usage))
        return build(chat.ChatCompletion, choices=[{"message": text}], usage=usage), events
    if path.endswith("/responses"):
        whole = build(responses.Response, output=[], usage=build(responses.ResponseUsage, input_tokens=3000, output_tokens=500))
        return whole, [
            build(responses.ResponseCreatedEvent, type="response.created", response=whole | {"usage": None}),
            build(responses.ResponseCompletedEvent, type="response.completed", response=whole),
        ]
    if path.endswith("/embeddings"):
        usage = build(openai.types.create_embedding_response.Usage, prompt_tokens=3500, total_tokens=3500)
        return build(openai.types.CreateEmbeddingResponse, data=[{"embedding": "A" * 16384}] * 128, usage=usage), []
    if path.endswith("/messages"):
        usage = build(claude.Usage, input_tokens=100, cache_creation_input_tokens=900, cache_read_input_tokens=2000, output_tokens=500)
        whole = build(claude.Message, type="message", content=[], usage=usage)
        return whole, [
            build(claude.RawMessageStartEvent, type="message_start", message=whole | {"usage": usage | {"output_tokens": 1}}),
            build(claude.RawMessageDeltaEvent, type="message_delta", delta={}, usage=build(claude.MessageDeltaUsage, output_tokens=500)),
            build(claude.RawMessageStopEvent, type="message_stop"),
        ]
    if path.endswith("/interactions"):
        usage = build(interactions.Usage, total_input_tokens=2900, total_tool_use_tokens=100, total_output_tokens=200, total_thought_tokens=300)
        whole = build(interactions.Interaction, id="1", status="completed", usage=usage)
        return whole, [
            build(interactions.InteractionCreatedEvent, event_type="interaction.created", interaction={"id": "1", "status": "in_progress"}),
            build(interactions.InteractionCompletedEvent, event_type="interaction.completed", interaction=whole),
        ]
    if path == "/api/chat":
        whole = build(ollama.ChatResponse, message=text, done=True, prompt_eval_count=3000, eval_count=500)
        return whole, [build(ollama.ChatResponse, message=text, done=False), whole]
    counts = {"prompt_token_count": 2900, "cached_content_token_count": 2000, "tool_use_prompt_token_count": 100, "thoughts_token_count": 300}
    usages = [build(genai.types.GenerateContentResponseUsageMetadata, **counts, candidates_token_count=n) for n in (1, 200)]
    events = [build(genai.types.GenerateContentResponse, usage_metadata=usage) for usage in usages]
    return events[-1], events


class StandIn(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.answer("application/json", '{"data": []}')

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        whole, events = reply(self.path, request)
        if not request.get("stream") and "alt=sse" not in self.path:
            self.answer("application/json", json.dumps(whole))
        elif self.path == "/api/chat":
            self.answer("application/x-ndjson", "".join(json.dumps(e) + "\n" for e in events))
        else:
            body = "".join((f"event: {e['type']}\n" if "type" in e else "") + f"data: {json.dumps(e)}\n\n" for e in events)
            self.answer("text/event-stream", body + ("data: [DONE]\n\n" if self.path.endswith("/completions") else ""))

    def answer(self, kind: str, body: str) -> None:
        self.send_response_only(200)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


server = ThreadingHTTPServer(("127.0.0.1", 0), StandIn)
threading.Thread(target=server.serve_forever, daemon=True).start()
print(f"http://127.0.0.1:{server.server_port}", flush=True)
proxy = input()
assert proxy.startswith("http://127.0.0.1:")

gpt = openai.OpenAI(base_url=proxy + "/v1", api_key="test", max_retries=0)
messages = anthropic.Anthropic(base_url=proxy, api_key="test", max_retries=0).messages
gemini = genai.Client(vertexai=False, api_key="test", http_options={"base_url": proxy, "retry_options": {"attempts": 1}})
llama = ollama.Client(host=proxy)
hello: Any = [{"role": "user", "content": "Hello"}]
calls: dict[str, Callable[[str], object]] = {
    "chat": lambda m: gpt.chat.completions.create(model=m, messages=hello),
    "chat-stream": lambda m: [c.choices[0] for c in gpt.chat.completions.create(model=m, messages=hello, stream=True)],
    "chat-usage": lambda m: list(gpt.chat.completions.create(model=m, messages=hello, stream=True, stream_options={"include_usage": True}))[1].usage,
    "responses": lambda m: gpt.responses.create(model=m, input="Hello"),
    "responses-stream": lambda m: list(gpt.responses.create(model=m, input="Hello", stream=True)),
    "embeddings": lambda m: gpt.embeddings.create(model=m, input=["Hello"] * 128),
    "anthropic": lambda m: messages.create(model=m, messages=hello, max_tokens=900),
    "anthropic-stream": lambda m: list(messages.create(model=m, messages=hello, max_tokens=900, stream=True)),
    "image-tool": lambda m: gpt.responses.create(model=m, input="Hello"),
    "svg-tool": lambda m: gpt.responses.create(model=m, input="Hello"),
    "svg": lambda m: gpt.images.generate(model=m, prompt="Hello"),
    "advisor": lambda m: messages.create(model=m, messages=hello, max_tokens=900),
    "fallback": lambda m: messages.create(model=m, messages=hello, max_tokens=900),
    "gemini": lambda m: gemini.models.generate_content(model=m, contents="Hello"),
    "gemini-stream": lambda m: list(gemini.models.generate_content_stream(model=m, contents="Hello")),
    "interactions": lambda m: gemini.interactions.create(model=m, input="Hello"),
    "interactions-stream": lambda m: list(gemini.interactions.create(model=m, input="Hello", stream=True)),
    "ollama": lambda m: llama.chat(m, hello),
    "ollama-stream": lambda m: list(llama.chat(m, hello, stream=True)),
}
gpt.models.list()
for model, call in calls.items():
    assert call(model), model
    try:
        call("busy")
    except (openai.RateLimitError, anthropic.RateLimitError, genai.errors.ClientError, RateLimitError) as error:
        assert "svc/busy" in str(error.message), error
    except ollama.ResponseError as error:
        assert "svc/busy" in error.error, error
    else:
        raise AssertionError(f"{model} was not refused")
    print(model, flush=True)
