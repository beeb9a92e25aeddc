"""Build the usage recorder and the span exporter from the configuration."""

from __future__ import annotations

from pathlib import Path

from nomadpy import __version__
from nomadpy.agent.usage.recorder import UsageRecorder
from nomadpy.agent.usage.store import FILE_NAME, UsageStore
from nomadpy.config.byte_sizes import parse_size
from nomadpy.config.model import Config
from nomadpy.models.usage import NodeUsageReply, NodeUsageRequest
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import usage
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import DefiniteError
from nomadpy.tracing.exporter import SpanExporter, otlp_sender


def usage_recorder(
    config: Config, calls: Dispatcher, clock: Clock, *, state_dir: str, core_mhz: float
) -> UsageRecorder | None:
    """Serve Client.Usage, and return the recorder behind it, or None if history is disabled."""
    settings = config.usage_history
    if not settings.enabled:
        calls.register(usage.CLIENT_USAGE, _history_disabled)
        return None
    store = UsageStore(Path(state_dir) / FILE_NAME, parse_size(settings.max_size))
    recorder = UsageRecorder(store, clock, core_mhz=core_mhz)
    calls.register(usage.CLIENT_USAGE, recorder.query)
    return recorder


def span_exporter(config: Config) -> SpanExporter | None:
    """Return the exporter, or None if tracing is disabled. Raises ConfigError."""
    settings = config.tracing
    if not settings.otlp_endpoint:
        return None
    resource = {
        "service.name": "nomadpy",
        "service.version": __version__,
        "service.instance.id": config.name,
        "nomad.region": config.region,
        "nomad.datacenter": config.datacenter,
    }
    return SpanExporter(
        otlp_sender(settings.otlp_endpoint, settings.headers, settings.ca_file, resource)
    )


async def _history_disabled(_context: CallContext, _request: NodeUsageRequest) -> NodeUsageReply:
    raise DefiniteError("usage_history is disabled on this client")
