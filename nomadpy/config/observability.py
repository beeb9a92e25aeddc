"""The `usage_history` and `tracing` blocks, which are extensions."""

import re
from collections.abc import Iterator

import msgspec

from nomadpy.config.byte_sizes import parse_size
from nomadpy.config.urls import is_web_url

MIN_HISTORY_BYTES = 4 << 20
MAX_HISTORY_BYTES = 1 << 30
_HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
_HEADER_VALUE = re.compile(r"[!-~]([ -~]*[!-~])?")


class UsageHistory(msgspec.Struct, frozen=True, kw_only=True):
    """The `usage_history` block. `max_size` limits the history on each client's disk."""

    enabled: bool = True
    max_size: str = "64MiB"


class Tracing(msgspec.Struct, frozen=True, kw_only=True):
    """The `tracing` block. `otlp_endpoint` is the URL of an OTLP/HTTP collector, and "" disables
    tracing. `headers` are sent with each request, and `ca_file` verifies the collector.
    """

    otlp_endpoint: str = ""
    headers: dict[str, str] = {}
    ca_file: str = ""


def observability_errors(history: UsageHistory, tracing: Tracing) -> Iterator[tuple[str, str]]:
    """Yield the path and error of each invalid setting. Errors never quote URLs or header values."""
    try:
        if not MIN_HISTORY_BYTES <= parse_size(history.max_size) <= MAX_HISTORY_BYTES:
            yield "usage_history.max_size", f"must be 4MiB to 1GiB, not {history.max_size!r}"
    except ValueError as error:
        yield "usage_history.max_size", str(error)
    if tracing.otlp_endpoint and not _is_endpoint(tracing.otlp_endpoint):
        yield (
            "tracing.otlp_endpoint",
            "must be an http:// or https:// URL without credentials or a query, such as "
            '"http://127.0.0.1:4318". Put credentials in tracing.headers',
        )
    if not tracing.otlp_endpoint and (tracing.headers or tracing.ca_file):
        yield "tracing", "requires otlp_endpoint"
    for name, value in tracing.headers.items():
        if not _HEADER_NAME.fullmatch(name) or not _HEADER_VALUE.fullmatch(value):
            yield (
                "tracing.headers",
                "must contain only header names and values of printable ASCII, without surrounding spaces",
            )
            break


def _is_endpoint(text: str) -> bool:
    return is_web_url(text) and not set("@?#") & set(text)
