"""Decide which HTTP proxy an outgoing connection uses. The rule is Go's, so it agrees with Docker, restic and Nomad.

Each HTTP library has its own reading of the proxy variables, so callers pass it the result of this module instead.
"""

import asyncio
import contextlib
import ipaddress
import os
import re
import socket
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import SplitResult, urlsplit

_DEFAULT_PORTS = {"http": 80, "https": 443}
_LOGIN = re.compile(r"//[^/\s]*@")


class ProxyRule(NamedTuple):
    """The values of HTTP_PROXY, HTTPS_PROXY and NO_PROXY."""

    http: str = ""
    https: str = ""
    exceptions: str = ""

    @classmethod
    def from_environment(cls, environment: Mapping[str, str] | None = None) -> ProxyRule:
        """Read the variables, by default this process's. The lowercase names take precedence."""
        variables = os.environ if environment is None else environment
        names = ("http_proxy", "https_proxy", "no_proxy")
        return cls(*(variables.get(name) or variables.get(name.upper(), "") for name in names))

    def proxy_for(self, url: str) -> str | None:
        """Return the proxy's URL with any login, or None for a direct connection. Raises ValueError for an unusable proxy."""
        parts = urlsplit(url)
        proxy = {"http": self.http, "https": self.https}.get(parts.scheme, "").strip()
        if not proxy or self._is_direct(parts):
            return None
        proxy = proxy if "://" in proxy else f"http://{proxy}"
        if not _address_of(proxy) or urlsplit(proxy).scheme not in _DEFAULT_PORTS:
            raise ValueError(f"{parts.scheme.upper()}_PROXY must be an http:// or https:// URL")
        return proxy

    def route(self, url: str) -> str:
        """Return " through the proxy HOST:PORT" for an error message, or "" for a direct connection."""
        try:
            return through(self.proxy_for(url))
        except ValueError as error:
            return f" ({error})"

    def variables(self) -> dict[str, str]:
        """Return the environment that makes a Go program follow this rule."""
        values = {"HTTP_PROXY": self.http, "HTTPS_PROXY": self.https}
        if not any(values.values()):
            return {}
        # Go reads ".example.org" as only the subdomains, and other programs include the domain itself.
        exceptions = ",".join(entry.removeprefix(".") for entry in self._entries())
        return {name: value for name, value in (values | {"NO_PROXY": exceptions}).items() if value}

    def _entries(self) -> list[str]:
        return self.exceptions.lower().replace(",", " ").split()

    def _is_direct(self, url: SplitResult) -> bool:
        host = (url.hostname or "").removesuffix(".")
        address = _ip_address(host)
        if host == "localhost" or (address is not None and address.is_loopback):
            return True
        port = url.port or _DEFAULT_PORTS[url.scheme]
        return any(_matches(entry, host, port) for entry in self._entries())


def proxy_for(url: str) -> str | None:
    """Apply this process's rule; see `ProxyRule.proxy_for`."""
    return ProxyRule.from_environment().proxy_for(url)


def route(url: str) -> str:
    """Apply this process's rule; see `ProxyRule.route`."""
    return ProxyRule.from_environment().route(url)


def proxy_unless_private(url: str) -> str | None:
    """Like `proxy_for`, for a service that usually runs on the operator's own network, such as Vault. Blocks.

    A private address is reached directly, even if NO_PROXY omits it. So is a plain HTTP name that does not resolve,
    because a DNS outage must not hand the service's tokens to the proxy.
    """
    if (proxy := proxy_for(url)) is None:
        return None
    parts = urlsplit(url)
    try:
        resolved = socket.getaddrinfo(parts.hostname, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return proxy if parts.scheme == "https" else None
    addresses = [_ip_address(str(entry[4][0])) for entry in resolved]
    return proxy if any(address and address.is_global for address in addresses) else None


async def find_proxy_unless_private(url: str) -> str | None:
    """Like `proxy_unless_private`, without blocking. It costs nothing on a host without a proxy."""
    return await asyncio.to_thread(proxy_unless_private, url) if proxy_for(url) else None


def through(proxy: str | None) -> str:
    """Name a proxy in an error message, without its login. Returns "" for None."""
    return f" through the proxy {_address_of(proxy)}" if proxy else ""


def without_logins(text: str) -> str:
    """Remove the logins from the URLs in a library's message."""
    return _LOGIN.sub("//", text)


def _address_of(proxy: str) -> str:
    """Return a proxy's host and port, or "" if its URL is invalid."""
    try:
        parts = urlsplit(proxy)
        is_valid = bool(parts.hostname) and parts.port != 0
    except ValueError:
        return ""
    return parts.netloc.rpartition("@")[2] if is_valid else ""


def _matches(entry: str, host: str, port: int) -> bool:
    """entry: `*`, an address, a CIDR block, or a domain with its subdomains. An address or a domain can have a port."""
    if entry == "*":
        return True
    with contextlib.suppress(ValueError):
        network, address = ipaddress.ip_network(entry, strict=False), _ip_address(host)
        return address is not None and address in network
    name, colon, digits = entry.rpartition(":")
    if not (colon and digits.isdecimal()):
        name = entry
    elif digits != str(port):
        return False
    name = name.strip("[]").removesuffix(".")
    if (listed := _ip_address(name)) is not None or _ip_address(host) is not None:
        return listed == _ip_address(host)
    if name.startswith("*"):
        return host.endswith(name[1:])
    return f".{host}".endswith(f".{name.removeprefix('.')}")


def _ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None
