"""The interface through which a server sends HTTP requests."""

from typing import Any, Protocol
from urllib.parse import urlsplit

import msgspec

from nomadpy.runtime.errors import ProviderError

IDENTITY_PROVIDER = "the identity provider "


class WebReply(msgspec.Struct, frozen=True):
    """A provider's HTTP response, with the complete body."""

    status: int
    body: bytes


class Web(Protocol):
    """An HTTP client for identity providers and metrics sources. The daemon supplies the real one."""

    async def __call__(
        self,
        url: str,
        *,
        ca_pem: str = "",
        form: dict[str, str] | None = None,
        json: bytes | None = None,
        headers: dict[str, str] | None = None,
        peer: str = IDENTITY_PROVIDER,
    ) -> WebReply:
        """Send a GET, or POST a form or JSON. `ca_pem` replaces the system CAs, and `peer` names the remote
        side in errors.

        Only a GET without headers follows redirects. Raises ProviderError if there is no
        response within the time and size limits.
        """
        ...


async def no_web(url: str, **_: Any) -> WebReply:
    """For servers that reach no provider, as in simulations."""
    raise ProviderError(f"this server cannot send requests to {host_of(url)}")


def host_of(url: str) -> str:
    """Host and port of a URL, for messages."""
    return urlsplit(url).netloc.rpartition("@")[2]
