"""An OTLP/HTTP trace collector that decodes requests with the official protobuf definitions."""

import contextlib
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Status


@dataclass
class DecodedSpan:
    """The fields of nomadpy's Span, and the name of the agent that exported it."""

    trace_id: bytes
    span_id: bytes
    parent_id: bytes | None
    name: str
    start_ns: int
    end_ns: int
    attributes: dict
    error: str
    agent: str


class Collector(ThreadingHTTPServer):
    """Records requests. While `responsive` is cleared, they hang. `status` is the response."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.requests = []
        self.status = 200
        self.responsive = threading.Event()
        self.responsive.set()

    def spans(self):
        return [span for _, _, body in list(self.requests) for span in _decode(body)]


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.requests.append((self.path, self.headers, body))
        self.server.responsive.wait()
        with contextlib.suppress(OSError):
            self.send_response(self.server.status)
            self.send_header("Content-Length", "0")
            self.end_headers()

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def collector(tls=None):
    """Run a collector, with HTTPS if `tls` is a server context."""
    with Collector() as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
            server.endpoint = server.endpoint.replace("http", "https")
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server
        finally:
            server.responsive.set()
            server.shutdown()
            thread.join()


def span_paths(spans):
    """Return each span's names from the root down, sorted. Fails unless the spans form one tree."""
    by_id = {span.span_id: span for span in spans}
    assert len(by_id) == len(spans), "duplicate span IDs"
    assert len({span.trace_id for span in spans}) == 1
    assert sum(span.parent_id is None for span in spans) == 1

    def path(span):
        assert 0 < span.start_ns <= span.end_ns
        if span.parent_id is None:
            return span.name
        assert span.parent_id in by_id, f"the parent of {span.name} is missing"
        return f"{path(by_id[span.parent_id])} > {span.name}"

    return sorted(map(path, spans))


def _decode(body):
    for group in ExportTraceServiceRequest.FromString(body).resource_spans:
        agent = _attributes(group.resource)["service.instance.id"]
        for span in (span for scope in group.scope_spans for span in scope.spans):
            yield DecodedSpan(
                span.trace_id,
                span.span_id,
                span.parent_span_id or None,
                span.name,
                span.start_time_unix_nano,
                span.end_time_unix_nano,
                _attributes(span),
                span.status.message if span.status.code == Status.STATUS_CODE_ERROR else "",
                agent,
            )


def _attributes(message):
    return {
        attribute.key: getattr(attribute.value, attribute.value.WhichOneof("value"))
        for attribute in message.attributes
    }
