"""Encode and send spans with the OpenTelemetry SDK. Only exporter.py imports this, and lazily."""

import logging
import ssl
import threading
from collections.abc import Mapping, Sequence

import requests
from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SpanExportResult
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import ALWAYS_ON

from nomadpy.pki.pem import plain_path
from nomadpy.runtime.network.http_proxy import proxy_unless_private, through, without_logins
from nomadpy.runtime.network.requests_proxy import follow_proxy_rule
from nomadpy.tracing.spans import Attributes, Span

TIMEOUT_S = 10
_PATH = "/v1/traces"


class _PresetIds(IdGenerator):
    """Returns the IDs of the span that is being created, instead of random ones."""

    trace_id = 0
    span_id = 0

    def generate_trace_id(self) -> int:
        return self.trace_id

    def generate_span_id(self) -> int:
        return self.span_id


class OtlpSender:
    """An OTLP/HTTP client, for use from one thread."""

    def __init__(
        self, endpoint: str, headers: Mapping[str, str], ca_file: str, resource: Attributes
    ) -> None:
        """`endpoint` is the collector's base URL, or the full URL of its traces route."""
        self._ids = _PresetIds()
        provider = TracerProvider(
            sampler=ALWAYS_ON,
            resource=Resource(resource),
            id_generator=self._ids,
            shutdown_on_exit=False,
        )
        self._tracer = provider.get_tracer("nomadpy")
        self._endpoint = endpoint
        session = follow_proxy_rule(requests.Session(), proxy_unless_private)
        # Otherwise REQUESTS_CA_BUNDLE overrides `ca_file`, and ~/.netrc the Authorization header.
        session.trust_env = False
        self._exporter = OTLPSpanExporter(
            endpoint=endpoint.rstrip("/").removesuffix(_PATH) + _PATH,
            headers=dict(headers),
            certificate_file=plain_path(ca_file) or ssl.get_default_verify_paths().cafile,
            session=session,
            timeout=TIMEOUT_S,
        )

    def send(self, spans: Sequence[Span]) -> str:
        """Send spans, with the SDK's retries. Return why that failed, or "". Blocking."""
        recorded = [span for span in map(self._record, spans) if isinstance(span, ReadableSpan)]
        if not recorded:
            return "OTEL_SDK_DISABLED is set"
        errors: list[str] = []
        thread = threading.get_ident()

        def capture(record: logging.LogRecord) -> bool:
            if record.thread != thread:
                return True
            errors.append(record.getMessage())
            return False

        # The SDK reports errors only by logging each attempt, which would flood the agent's log.
        logger = logging.getLogger(OTLPSpanExporter.__module__)
        logger.addFilter(capture)
        try:
            result = self._exporter.export(recorded)
        finally:
            logger.removeFilter(capture)
        if result is SpanExportResult.SUCCESS:
            return ""
        reason = without_logins(next(iter(errors), "request failed"))
        try:
            proxy = proxy_unless_private(self._endpoint)
        except ValueError as error:
            return str(error)
        return f"{reason} (sent{through(proxy)})" if proxy else reason

    def _record(self, span: Span) -> trace.Span:
        context = Context()
        if span.parent_id is not None:
            parent = trace.SpanContext(span.trace_id, span.parent_id, is_remote=True)
            context = trace.set_span_in_context(trace.NonRecordingSpan(parent), context)
        self._ids.trace_id, self._ids.span_id = span.trace_id, span.span_id
        recorded = self._tracer.start_span(
            span.name, context, attributes=span.attributes, start_time=span.start_ns
        )
        if span.error:
            recorded.set_status(trace.StatusCode.ERROR, span.error)
        recorded.end(span.end_ns)
        return recorded
