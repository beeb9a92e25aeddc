"""Protect against cross-site requests and DNS rebinding.

A browser can reach ports that a malicious page's author cannot, and it presents the user's client certificate automatically. It
does not send a token automatically.

- Cross-origin writes are rejected unless `http_api_response_headers` sets `Access-Control-Allow-Origin`. With ACLs, any origin
  that sends a token can use the routes that Nomad's UI calls on other agents: client stats, files and variables.
- A site can point its own host name at this machine to appear same-origin. A dev agent therefore accepts only local host names.
  Other agents need ACLs or client certificates to prevent this.
"""

from __future__ import annotations

import socket
from urllib.parse import urlsplit

from nomadpy.api.context import Api, ApiConfig
from nomadpy.api.messages import Request
from nomadpy.api.request import token_of
from nomadpy.config.addresses import is_ip
from nomadpy.runtime.errors import PermissionDeniedError

_READS = frozenset({"GET", "HEAD", "OPTIONS"})


def refuse_foreign_pages(config: ApiConfig, request: Request) -> None:
    """Raise PermissionDeniedError for a request that another site's page must have caused."""
    headers = request.headers
    host = headers.get("Host", "")
    if config.local_names_only and not _is_local(host):
        raise PermissionDeniedError(
            f"a dev agent does not accept the host name {host}; use its IP address or localhost"
        )
    origin = headers.get("Origin")
    if (
        origin
        and request.method not in _READS
        and not is_own_origin(origin, host)
        and not token_of(request)
        and not any(name.lower() == _ALLOWED for name, _ in config.response_headers)
    ):
        raise PermissionDeniedError(
            f"cross-origin writes from {origin} are not allowed; set {_ALLOWED} in http_api_response_headers, or "
            "send a token"
        )


def is_own_origin(origin: str, host: str) -> bool:
    """Whether an Origin header matches the requested host. An invalid URL never matches."""
    try:
        return urlsplit(origin).netloc.lower() == host.lower()
    except ValueError:
        return False


def pages_may_use(api: Api, request: Request) -> bool:
    """Whether a cross-origin page that sends a token may read the response."""
    return (
        "Origin" in request.headers
        and api.guard is not None
        and api.guard.required
        and request.path.startswith(("/v1/client/", "/v1/var"))
    )


CORS_HEADERS = (
    ("Access-Control-Allow-Origin", "*"),
    ("Access-Control-Allow-Headers", "*, X-Nomad-Token"),
    ("Access-Control-Allow-Methods", "GET, HEAD, PUT, POST, DELETE"),
    ("Access-Control-Expose-Headers", "*"),
)
_ALLOWED = "access-control-allow-origin"


def _is_local(host: str) -> bool:
    try:
        name = urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return False
    if name in ("", "localhost", socket.gethostname().lower()) or name.endswith(".localhost"):
        return True
    return is_ip(name)
