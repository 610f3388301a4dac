"""A model whose every answer the test chooses. It speaks the APIs of Anthropic and of OpenAI."""

import contextlib
import json
import queue
import threading
import uuid
from collections.abc import Iterator
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]
ToolCall = tuple[str, Json]

PATIENCE_SECONDS = 120
NOTICE = "Tidings: mail or jobs from other agents are waiting"


class MockModel:
    """Serves one host on a free port of loopback. The test sees only the requests that offer `tool`."""

    def __init__(self, tool: str = "take_job") -> None:
        self.tool = tool
        self._requests: queue.Queue[Json] = queue.Queue()
        self._answers: queue.Queue[ToolCall | HTTPStatus | None] = queue.Queue()
        self._notices = 0
        self._is_failing = False
        self.conversation = ""
        model = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                request = json.loads(self.rfile.read(int(self.headers["content-length"])))
                call = model._answer(request)
                if isinstance(call, HTTPStatus):
                    self.send_error(call)
                    return
                events = openai_events(call) if "input" in request else anthropic_events(call)
                self.send_response(200)
                self.send_header("content-type", "text/event-stream")
                self.end_headers()
                for event in events:
                    self.wfile.write(f"event: {event['type']}\ndata: {json.dumps(event)}\n\n".encode())

            def log_message(self, *_: Any) -> None:
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def _answer(self, request: Json) -> ToolCall | HTTPStatus | None:
        if self._is_failing:
            return HTTPStatus.BAD_REQUEST
        # Hosts also ask for things such as the title of a session.
        if self.tool not in json.dumps(request.get("tools")):
            return None
        self._requests.put(request)
        return self._answers.get()

    def await_request(self) -> list[Json]:
        """Waits until the host asks the model, and returns the conversation so far."""
        request = self._requests.get(timeout=PATIENCE_SECONDS)
        items: list[Json] = request.get("input") or request["messages"]
        self.conversation = json.dumps(items)
        return items

    def await_notice(self) -> None:
        """Ends every turn until the host shows a new notice."""
        while True:
            self.await_request()
            if self.conversation.count(NOTICE) > self._notices:
                self._notices = self.conversation.count(NOTICE)
                return
            self.end_turn()

    def call(self, tool: str, **arguments: Any) -> Json:
        """Calls a tool of Tidings, and returns its result as the host shows it to the model."""
        self._answers.put((tool, arguments))
        result = tool_outputs(self.await_request())[-1]
        assert "{" in result, result
        parsed: Json = json.JSONDecoder().raw_decode(result, result.index("{"))[0]
        return parsed

    def end_turn(self) -> None:
        self._answers.put(None)

    @contextlib.contextmanager
    def failing(self) -> Iterator[None]:
        """Answers the present request, and the host's retries, with an error of the API."""
        self._is_failing = True
        self._answers.put(HTTPStatus.BAD_REQUEST)
        yield
        self._is_failing = False


def tool_outputs(items: list[Json]) -> list[str]:
    blocks = [block for item in items if isinstance(item.get("content"), list) for block in item["content"]]
    outputs = [block["content"] for block in blocks if block["type"] == "tool_result"]
    outputs += [item["output"] for item in items if item.get("type") == "function_call_output"]
    return [output if isinstance(output, str) else "".join(part["text"] for part in output) for output in outputs]


def anthropic_events(call: ToolCall | None) -> list[Json]:
    block: Json = {"type": "text", "text": ""}
    delta = {"type": "text_delta", "text": "Done."}
    if call:
        block = {"type": "tool_use", "id": new_id("toolu"), "name": f"mcp__tidings__{call[0]}", "input": {}}
        delta = {"type": "input_json_delta", "partial_json": json.dumps(call[1])}
    usage = {"input_tokens": 1, "output_tokens": 1}
    message = {"id": new_id("msg"), "type": "message", "role": "assistant", "model": "mock", "content": []}
    return [
        {"type": "message_start", "message": message | {"usage": usage}},
        {"type": "content_block_start", "index": 0, "content_block": block},
        {"type": "content_block_delta", "index": 0, "delta": delta},
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": {"stop_reason": "tool_use" if call else "end_turn"}, "usage": usage},
        {"type": "message_stop"},
    ]


def openai_events(call: ToolCall | None) -> list[Json]:
    item: Json = {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "Done."}]}
    if call:
        item = {"type": "function_call", "call_id": new_id("call"), "namespace": "mcp__tidings"}
        item |= {"name": call[0], "arguments": json.dumps(call[1])}
    response = {"id": new_id("resp")}
    return [
        {"type": "response.created", "response": response},
        {"type": "response.output_item.done", "item": item},
        {"type": "response.completed", "response": response},
    ]


def new_id(prefix: str) -> str:
    return f"{prefix}_{uuid.uuid4().hex}"
