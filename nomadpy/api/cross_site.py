"""Protect against cross-site requests and DNS rebinding.

A browser can reach ports that a malicious page's author cannot, and it presents the user's client certificate automatically. It
does not send a token automatically.

- Cross-origin writes are rejected unless `Access-Control-Allow-Origin` in `http_api_response_headers` names the origin. With
  ACLs, any origin that sends a token can use the routes that Nomad's UI calls on other agents: client stats, files and variables.
- A site can point its own host name at this machine to appear same-origin. A dev agent therefore accepts only local host names.
  Other agents need ACLs or client certificates to prevent this.
"""

import re
import socket
from urllib.parse import urlsplit

from nomadpy.api.context import Api, ApiConfig
from nomadpy.api.messages import Request
from nomadpy.api.request import token_of
from nomadpy.config.addresses import is_ip
from nomadpy.runtime.errors import PermissionDeniedError

_READS = frozenset({"GET", "HEAD", "OPTIONS"})
_METHODS = "GET, HEAD, PUT, POST, DELETE"
_EXPOSED = "*, Accept-Ranges, Content-Disposition, Content-Range, ETag, Retry-After, X-Nomad-Index, X-Nomad-Nexttoken"
"""Browsers ignore the wildcard for a request with credentials, such as a client certificate."""
_HEADER_NAMES = re.compile(r"[A-Za-z0-9_., -]+")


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
        and not is_allowed_origin(config, request)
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


def is_allowed_origin(config: ApiConfig, request: Request) -> bool:
    """Whether a request comes from a page on the origin that the configuration allows."""
    origin = request.headers.get("Origin")
    return bool(origin) and any(
        name.lower() == _ALLOWED and value.strip() in ("*", origin)
        for name, value in config.response_headers
    )


def allowed_origin_headers(request: Request) -> dict[str, str]:
    """Return the other CORS headers that a page on the allowed origin needs. Those in the configuration take precedence."""
    if request.method != "OPTIONS":
        return {"Access-Control-Expose-Headers": _EXPOSED}
    # A wildcard would not cover Authorization, or apply to a request with a client certificate.
    requested = request.headers.get("Access-Control-Request-Headers", "")
    headers = {"Access-Control-Allow-Methods": _METHODS, "Access-Control-Max-Age": "600"}
    if _HEADER_NAMES.fullmatch(requested):
        headers["Access-Control-Allow-Headers"] = requested
    return headers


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
    ("Access-Control-Allow-Methods", _METHODS),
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
