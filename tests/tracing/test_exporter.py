"""Span export with the real SDK: encoding, dead collectors, and a missing extra."""

import asyncio
import contextlib
import logging
import ssl
import subprocess
import sys

import pytest
import requests.certs

from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import ConfigError
from nomadpy.tracing.exporter import MAX_QUEUED, SpanExporter, otlp_sender
from nomadpy.tracing.spans import JobTrace
from tests.support.otlp_traces import collector
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

TRACE = JobTrace(Job(namespace="default", id="web", version=3, submit_time=1_800_000_000 * 10**9))
SPAN = TRACE.span(
    "job.submit", span_id=7, parent_id=None, start_ns=5, end_ns=9, attributes={}, error="failed"
)


class Totals(dict):
    def total(self, name, value):
        self[name.rpartition("_")[2]] = value


def counts(exporter):
    totals = Totals()
    exporter.collect(totals)
    return totals


@contextlib.asynccontextmanager
async def exporting(endpoint, monkeypatch):
    monkeypatch.setattr("nomadpy.tracing.exporter.BATCH_DELAY_S", 0)
    monkeypatch.setattr("nomadpy.tracing.exporter.SHUTDOWN_WAIT_S", 0.1)
    exporter = SpanExporter(otlp_sender(endpoint, {"X-Key": "k"}, "", {"service.instance.id": "a"}))
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(exporter.run())
        yield exporter
        running.cancel()


def test_trace_ids_are_the_same_in_every_release():
    # printf '["default","web",3,1800000000000000000]' | sha256sum | cut -c1-32
    assert f"{TRACE.id:032x}" == "57679ed459ea5921da47d18e193de53b"


@pytest.mark.parametrize("suffix", ["", "/", "/v1/traces"])
async def test_a_span_arrives_unchanged_whatever_the_environment_samples(monkeypatch, suffix):
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", "always_off")
    with collector() as received:
        async with exporting(received.endpoint + suffix, monkeypatch) as exporter:
            exporter.emit(SPAN)
            await until(lambda: counts(exporter)["exported"])
    ((path, headers, _),) = received.requests
    assert (path, headers["X-Key"]) == ("/v1/traces", "k")
    (span,) = received.spans()
    assert (span.trace_id.hex(), span.span_id.hex()) == (f"{TRACE.id:032x}", "0000000000000007")
    assert (span.parent_id, span.start_ns, span.end_ns, span.error) == (None, 5, 9, "failed")
    assert span.attributes["nomad.job.version"] == 3


async def test_a_collector_that_hangs_blocks_neither_callers_nor_shutdown(monkeypatch):
    monkeypatch.setattr("nomadpy.tracing.otlp.TIMEOUT_S", 3600)
    with collector() as received:
        received.responsive.clear()
        async with exporting(received.endpoint, monkeypatch) as exporter:
            exporter.emit(SPAN)
            await until(lambda: received.requests)
            for _ in range(MAX_QUEUED + 5):
                exporter.emit(SPAN)
        assert counts(exporter) == {"exported": 0, "dropped": 5}


async def test_rejected_spans_are_counted_and_export_resumes(monkeypatch, caplog):
    with collector() as received:
        received.status = 401
        async with exporting(received.endpoint, monkeypatch) as exporter:
            for number in (1, 2):
                exporter.emit(SPAN)
                await until(lambda number=number: counts(exporter)["dropped"] == number)
            received.status = 200
            exporter.emit(SPAN)
            await until(lambda: counts(exporter)["exported"])
    (warning,) = [record for record in caplog.records if record.levelno >= logging.WARNING]
    assert "failed to export traces" in warning.getMessage()
    assert "401" in repr(vars(warning))


def test_the_configured_ca_takes_precedence_over_the_environment(tmp_path, monkeypatch):
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=c"
    options = ["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate]
    subprocess.run([*command.split(), *options], check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", requests.certs.where())
    with collector(tls) as received:
        assert otlp_sender(received.endpoint, {}, str(certificate), {})([SPAN]) == ""
        monkeypatch.setattr("nomadpy.tracing.otlp.TIMEOUT_S", 0.5)
        assert otlp_sender(received.endpoint, {}, "", {})([SPAN])
    assert len(received.requests) == 1


def test_a_missing_sdk_is_reported_with_the_command_that_installs_it(monkeypatch):
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk", None)
    with pytest.raises(ConfigError, match=r"SDK is not installed.*pip install '\.\[tracing\]'"):
        otlp_sender("http://127.0.0.1:4318", {}, "", {})


def test_an_agent_without_tracing_does_not_import_the_sdk():
    code = (
        "import sys; from nomadpy.daemon.process import import_roles\n"
        "import_roles(server=True, client=True); sys.exit('opentelemetry' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)
