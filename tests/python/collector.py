"""Takes spans by OTLP over HTTP, with the messages of OpenTelemetry's own package. Argument: HOST:PORT.

A GET returns the first trace, from its root on, as long as each span has a child.
"""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

# The id and the text of each span, by its trace and its parent.
children: dict[tuple[bytes, bytes], tuple[bytes, str]] = {}


class Collector(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
        request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
        for of_resource in request.resource_spans:
            names = {pair.key: pair.value.string_value for pair in of_resource.resource.attributes}
            for span in (span for scope in of_resource.scope_spans for span in scope.spans):
                assert 0 < span.start_time_unix_nano <= span.end_time_unix_nano
                text = f"{names['service.instance.id']} {span.name}\n"
                children[span.trace_id, span.parent_span_id] = (span.span_id, text)
        self.answer("")

    def do_GET(self) -> None:
        trace, _ = next(iter(children), (b"", b""))
        parent, chain = b"", ""
        while child := children.get((trace, parent)):
            parent, text = child
            chain += text
        self.answer(chain)

    def answer(self, text: str) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())


host, port = sys.argv[1].split(":")
server = ThreadingHTTPServer((host, int(port)), Collector)
print("listens", flush=True)
server.serve_forever()
