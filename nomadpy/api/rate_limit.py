"""A token bucket rate limit per client address, for expensive requests."""

import ipaddress

from nomadpy.runtime.errors import DefiniteError

MAX_CLIENTS = 10_000


class TooManyRequestsError(DefiniteError):
    """The client exceeded its rate limit and can retry later."""

    code = "too-many-requests"
    status = 429


class ClientLimit:
    """Limits requests per client address, or per /64 for IPv6."""

    def __init__(self, *, burst: int, per_s: float, what: str) -> None:
        """Allow `burst` requests, refilled at `per_s` per second. `what` names the requests in the error message."""
        self._burst = burst
        self._per_s = per_s
        self._label = what
        self._clients: dict[str, tuple[float, float]] = {}

    def take(self, address: str | None, now_s: float) -> None:
        """Count one request. Raises TooManyRequestsError."""
        name = _network(address or "")
        remaining, then_s = self._clients.pop(name, (float(self._burst), now_s))
        remaining = min(float(self._burst), remaining + (now_s - then_s) * self._per_s)
        allowed = remaining >= 1
        # Evict the least recently seen client.
        self._clients[name] = (remaining - 1 if allowed else remaining, now_s)
        if len(self._clients) > MAX_CLIENTS:
            del self._clients[next(iter(self._clients))]
        if not allowed:
            raise TooManyRequestsError(
                f"too many {self._label} from your address (the limit is a burst of {self._burst}, then "
                f"{self._per_s:g} per second); try again later"
            )


def _network(address: str) -> str:
    try:
        ip = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(ip, ipaddress.IPv4Address):
        return address
    if ip.ipv4_mapped is not None:
        return str(ip.ipv4_mapped)
    return str(ipaddress.ip_network((ip, 64), strict=False))
