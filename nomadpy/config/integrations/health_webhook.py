"""`server { health_webhook { ... } }`: where the leader reports changes in job health."""

import re
from collections.abc import Iterator
from urllib.parse import urlsplit

import msgspec

from nomadpy.config.urls import is_web_url

MAX_BACKLOG = 100_000
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_RESERVED_HEADERS = ("content-length", "content-type", "idempotency-key", "transfer-encoding")


class HealthWebhookBlock(msgspec.Struct, frozen=True, kw_only=True):
    """An HTTP endpoint that receives a POST whenever a job's health changes state. This is a nomadpy extension.

    `ca_file` replaces the system CAs. Beyond `max_backlog` undelivered events, the oldest are dropped.
    """

    url: str = ""
    headers: dict[str, str] = {}
    ca_file: str = ""
    max_backlog: int = 10_000

    def __repr__(self) -> str:
        """Omit the URL and headers, which may hold secrets."""
        return "HealthWebhookBlock()"


def health_webhook_errors(block: HealthWebhookBlock) -> Iterator[tuple[str, str]]:
    """Yield each error with its setting's name. Errors never quote the URL or a header's value."""
    if not _is_url(block.url):
        yield "url", "must be an https:// or http:// URL"
    elif urlsplit(block.url).username is not None and any(
        name.lower() == "authorization" for name in block.headers
    ):
        yield "url", "must not contain credentials if headers has Authorization"
    if not 1 <= block.max_backlog <= MAX_BACKLOG:
        yield "max_backlog", f"must be between 1 and {MAX_BACKLOG}, not {block.max_backlog}"
    for name, value in block.headers.items():
        if not _HEADER_NAME.fullmatch(name):
            yield "headers", "has a name with characters that HTTP does not allow"
        elif name.lower() in _RESERVED_HEADERS:
            yield "headers", f"must not set {name}, because the server sets it"
        elif not (value.isascii() and value.isprintable()):
            yield "headers", f"must have only printable ASCII characters in the value of {name}"


def _is_url(text: str) -> bool:
    return is_web_url(text) and text.isprintable()
