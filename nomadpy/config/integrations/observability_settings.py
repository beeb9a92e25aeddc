"""Turn the cluster-wide settings for the audit log, log shipping and tracing into the blocks that agents use."""

from collections.abc import Callable, Iterator, Mapping

from nomadpy.config.observability import Tracing
from nomadpy.config.task_logs import Otlp, Syslog, TaskLogs, task_logs_errors
from nomadpy.config.urls import is_web_url

OBSERVABILITY_FORMAT = 16
AUDIT = "audit."
PREFIXES = (AUDIT, "task_logs.", "tracing.")

CaFile = Callable[[str], str]
"""Returns the path of a file with these PEM certificates, or "" for none."""


def receivers_of(values: Mapping[str, str], ca_file: CaFile) -> TaskLogs:
    """Return a block with the receivers that valid settings name."""
    otlp = syslog = None
    if endpoint := values.get("task_logs.otlp.endpoint"):
        otlp = Otlp(
            endpoint=endpoint,
            headers=_headers(values.get("task_logs.otlp.headers", "")),
            ca_file=ca_file(values.get("task_logs.otlp.ca_pem", "")),
        )
    if address := values.get("task_logs.syslog.address"):
        syslog = Syslog(
            address=address,
            facility=values.get("task_logs.syslog.facility", Syslog().facility),
            ca_file=ca_file(values.get("task_logs.syslog.ca_pem", "")),
        )
    return TaskLogs(otlp=otlp, syslog=syslog)


def tracing_of(values: Mapping[str, str], ca_file: CaFile) -> Tracing:
    """Return the `tracing` block for valid settings."""
    return Tracing(
        otlp_endpoint=values.get("tracing.otlp_endpoint", ""),
        headers=_headers(values.get("tracing.headers", "")),
        ca_file=ca_file(values.get("tracing.ca_pem", "")),
    )


def address_errors(name: str, value: str) -> Iterator[str]:
    """Yield the errors that a setting's pattern cannot find, such as an invalid port."""
    if name == "tracing.otlp_endpoint" and not is_web_url(value):
        yield f"{name} must be a valid http:// or https:// URL"
    if name in ("task_logs.otlp.endpoint", "task_logs.syslog.address"):
        block = receivers_of({name: value}, lambda _: "")
        yield from (
            error.removeprefix("client.") for error in task_logs_errors(block, lambda _: "")
        )


def _headers(text: str) -> dict[str, str]:
    pairs = (header.partition("=") for header in text.split(",") if header)
    return {name: value.strip() for name, _, value in pairs}
