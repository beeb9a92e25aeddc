"""`client { task_logs { ... } }`: how long a client keeps task logs, and where it ships them."""

import re
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

import msgspec

from nomadpy.config.byte_sizes import parse_size
from nomadpy.models.base import Duration

FACILITIES = {"user": 1, "daemon": 3, **{f"local{n}": 16 + n for n in range(8)}}
"""Syslog facility codes, from RFC 5424."""
MIN_RETAINED_BYTES = 1024 * 1024
_DAY = 24 * 3600 * 1_000_000_000
_HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")


class Retention(msgspec.Struct, frozen=True, kw_only=True):
    """Limits for the logs of garbage-collected allocations. A `max_age` of 0 keeps none.

    Logs are deleted early while less than `min_free_percent` of the disk is free.
    """

    max_age: Duration = 7 * _DAY
    max_size: str = "1GiB"
    min_free_percent: float = 10.0

    @property
    def enabled(self) -> bool:
        """Whether any logs are kept."""
        return self.max_age > 0

    @property
    def max_bytes(self) -> int:
        """`max_size` in bytes."""
        return parse_size(self.max_size)


class ReceiverTls(msgspec.Struct, frozen=True, kw_only=True):
    """TLS files for a log receiver. Without `ca_file`, the system's CAs are trusted."""

    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""


class Otlp(ReceiverTls, frozen=True, kw_only=True):
    """An OTLP/HTTP receiver. `/v1/logs` is appended to `endpoint` unless it already ends with that."""

    endpoint: str = ""
    headers: dict[str, str] = {}


class Syslog(ReceiverTls, frozen=True, kw_only=True):
    """A syslog receiver at a `tcp://`, `tls://` or `udp://` address. Messages over `max_message_bytes` are split."""

    address: str = ""
    facility: str = "local0"
    max_message_bytes: int = 8000


class TaskLogs(msgspec.Struct, frozen=True, kw_only=True):
    """The `task_logs` block, a nomadpy extension."""

    retention: Retention = Retention()
    otlp: Otlp | None = None
    syslog: Syslog | None = None


def task_logs_errors(block: TaskLogs, origin: Callable[[str], str]) -> list[str]:
    """Return every error in the block. origin: returns the file and line of a setting, or ""."""
    errors = {
        "client.task_logs.retention": _retention_errors(block.retention),
        "client.task_logs.otlp": _otlp_errors(block.otlp) if block.otlp else (),
        "client.task_logs.syslog": _syslog_errors(block.syslog) if block.syslog else (),
    }
    return [
        f"{origin(f'{path}.{name}') or origin(path)}{path}.{name} {text}"
        for path, block_errors in errors.items()
        for name, text in block_errors
    ]


def _retention_errors(retention: Retention) -> Iterator[tuple[str, str]]:
    if retention.max_age < 0:
        yield "max_age", "must not be negative; use 0 to turn retention off"
    try:
        if retention.max_bytes < MIN_RETAINED_BYTES:
            yield "max_size", "must be at least 1MiB; to turn retention off, set max_age to 0"
    except ValueError as error:
        yield "max_size", str(error)
    if not 0 <= retention.min_free_percent < 100:
        yield "min_free_percent", f"must be from 0 to below 100, not {retention.min_free_percent:g}"


def _otlp_errors(otlp: Otlp) -> Iterator[tuple[str, str]]:
    # The value is not quoted, because a URL can hold a password.
    if _scheme(otlp.endpoint) not in ("http", "https"):
        yield (
            "endpoint",
            'must be a URL without credentials or a query, such as "http://localhost:4318"',
        )
    for name, value in otlp.headers.items():
        if not (_HEADER_NAME.fullmatch(name) and value.isascii() and value.isprintable()):
            yield "headers", f"has an invalid name or value for {name!r}; use printable ASCII"
    yield from _tls_errors(otlp, "https" if _scheme(otlp.endpoint) == "http" else "")


def _syslog_errors(syslog: Syslog) -> Iterator[tuple[str, str]]:
    scheme = _scheme(syslog.address)
    if scheme not in ("tcp", "tls", "udp") or urlsplit(syslog.address).path:
        yield "address", 'must be a tcp://, tls:// or udp:// address, such as "tcp://localhost:514"'
    if syslog.facility.lower() not in FACILITIES:
        yield "facility", f"must be one of {', '.join(FACILITIES)}, not {syslog.facility!r}"
    if not 2048 <= syslog.max_message_bytes <= (65_000 if scheme == "udp" else 1 << 20):
        yield "max_message_bytes", "must be from 2048 to 1048576, and at most 65000 for UDP"
    yield from _tls_errors(syslog, "tls" if scheme in ("tcp", "udp") else "")


def _tls_errors(tls: ReceiverTls, missing_scheme: str) -> Iterator[tuple[str, str]]:
    if bool(tls.cert_file) != bool(tls.key_file):
        yield "cert_file", "and key_file must be set together"
    for name in ("ca_file", "cert_file"):
        if getattr(tls, name) and missing_scheme:
            yield name, f"has no effect without TLS; use {missing_scheme}:// or remove it"


def _scheme(address: str) -> str:
    """Return the scheme of a URL that has a host and no credentials or query, or else ""."""
    try:
        url = urlsplit(address)
        valid = bool(url.hostname) and url.port != 0
        (url.hostname or "").encode("idna")
    except ValueError:
        return ""
    return url.scheme if valid and not re.search(r"[@?#\s]", address) else ""
