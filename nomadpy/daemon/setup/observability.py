"""Build the usage recorder and the span sender from the configuration."""

from pathlib import Path

from nomadpy import __version__
from nomadpy.agent.usage.recorder import UsageRecorder
from nomadpy.agent.usage.store import FILE_NAME, UsageStore
from nomadpy.config.byte_sizes import parse_size
from nomadpy.config.model import Config
from nomadpy.config.observability import Tracing
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import usage
from nomadpy.runtime.clock import Clock
from nomadpy.tracing.exporter import Send, otlp_sender


def usage_recorder(
    config: Config, calls: Dispatcher, clock: Clock, *, state_dir: str, core_mhz: float
) -> UsageRecorder:
    """Serve Client.Usage, and return the recorder behind it. If history is disabled, it measures only for placement."""
    settings = config.usage_history
    store = None
    if settings.enabled:
        store = UsageStore(Path(state_dir) / FILE_NAME, parse_size(settings.max_size))
    recorder = UsageRecorder(store, clock, core_mhz=core_mhz)
    calls.register(usage.CLIENT_USAGE, recorder.query)
    return recorder


def span_sender(config: Config, settings: Tracing) -> Send | None:
    """Return what sends this agent's spans, or None if `settings` disable tracing. Raises ConfigError."""
    if not settings.otlp_endpoint:
        return None
    resource = {
        "service.name": "nomadpy",
        "service.version": __version__,
        "service.instance.id": config.name,
        "nomad.region": config.region,
        "nomad.datacenter": config.datacenter,
    }
    return otlp_sender(settings.otlp_endpoint, settings.headers, settings.ca_file, resource)
