"""Keep web pages away from the Consul API, which accepts requests without a token on a well-known local port."""

import functools
import socket
from urllib.parse import urlsplit

from nomadpy.api.cross_site import is_own_origin
from nomadpy.api.messages import Request
from nomadpy.config.addresses import is_ip
from nomadpy.runtime.errors import PermissionDeniedError

# Nobody can register a name under these in public DNS.
_PRIVATE_SUFFIXES = (".consul", ".internal", ".localhost")


def reject_web_pages(request: Request, node_name: str) -> None:
    """Raise PermissionDeniedError for a cross-site request, or a host name that could be DNS rebinding."""
    headers = request.headers
    host, origin = headers.get("Host", ""), headers.get("Origin")
    is_embedded = headers.get("Sec-Fetch-Site") in ("cross-site", "same-site") and (
        headers.get("Sec-Fetch-Dest") != "document"
    )
    if is_embedded or (origin is not None and not is_own_origin(origin, host)):
        raise PermissionDeniedError("Permission denied: cross-site requests need an ACL token")
    if not _is_private_host(host, node_name):
        raise PermissionDeniedError(
            f"Permission denied: requests for the host name {host!a} need an ACL token; "
            "use an IP address, localhost or a .consul name"
        )


@functools.lru_cache(maxsize=256)
def _is_private_host(host: str, node_name: str) -> bool:
    try:
        name = (urlsplit(f"//{host}").hostname or "").removesuffix(".")
    except ValueError:
        return False
    return (
        "." not in name
        or is_ip(name)
        or name.endswith(_PRIVATE_SUFFIXES)
        or name in (node_name.lower(), socket.gethostname().lower())
    )
