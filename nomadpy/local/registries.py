"""Check what a registry allows, with or without a login. The user's own Docker credentials are never used here."""

from __future__ import annotations

import base64
import http.client
import json
import os
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from nomadpy.models.registries import (
    DOCKER_HUB,
    HUB_HOST,
    MANIFEST_TYPES,
    ImageName,
    is_loopback,
    registry_host,
    token_url,
)

TIMEOUT_S = 5.0
DENIED = (401, 403)
UNREACHABLE = 0
_MAX_TOKEN_BYTES = 1 << 20


def has_docker_login(registry: str) -> bool:
    """Whether the user has run `docker login` for a registry, or has a credential helper for it."""
    directory = os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker")
    try:
        config = json.loads(Path(directory, "config.json").read_bytes())
        addresses = [*(config.get("auths") or ()), *(config.get("credHelpers") or ())]
        return registry in map(registry_host, addresses)
    except (OSError, ValueError, TypeError, AttributeError):
        return False


def anonymous_status(image: ImageName) -> int:
    """Return the HTTP status of an image's manifest, or UNREACHABLE. A HEAD request does not count as a pull."""
    path = f"{image.repository}/manifests/{image.version}"
    return _status("HEAD", image.registry, path, "", image.repository)


def login_status(registry: str, username: str, password: str) -> int:
    """Return the HTTP status with which a registry responds to a login, or UNREACHABLE."""
    basic = base64.b64encode(f"{username}:{password}".encode()).decode()
    return _status("GET", registry, "", f"Basic {basic}")


def _status(method: str, registry: str, path: str, login: str, repository: str = "") -> int:
    host = HUB_HOST if registry == DOCKER_HUB else registry
    url = f"{'http' if is_loopback(host) else 'https'}://{host}/v2/{path}"
    try:
        status, challenges, _ = _request(method, url, "")
        if status != 401:
            return status
        if (location := token_url(challenges, repository)) is not None:
            realm = urlsplit(location)
            is_local = realm.scheme == "http" and is_loopback(host) and is_loopback(realm.netloc)
            if realm.scheme != "https" and not is_local:
                return UNREACHABLE
            status, _, body = _request("GET", location, login)
            if status != 200:
                return status
            granted = json.loads(body)
            login = f"Bearer {granted.get('token') or granted['access_token']}"
        return _request(method, url, login)[0] if login else status
    except (OSError, ValueError, KeyError, AttributeError, http.client.HTTPException):
        return UNREACHABLE


class _Redirects(urllib.request.HTTPRedirectHandler):
    """Keeps the method, which urllib would change to GET, and the Authorization header within one origin."""

    def redirect_request(
        self, req: urllib.request.Request, *args: Any, **kwargs: Any
    ) -> urllib.request.Request | None:
        if redirected := super().redirect_request(req, *args, **kwargs):
            redirected.method = req.get_method()
            is_same_origin = urlsplit(redirected.full_url)[:2] == urlsplit(req.full_url)[:2]
            if is_same_origin and (authorization := req.get_header("Authorization")):
                redirected.add_unredirected_header("Authorization", authorization)
        return redirected


def _request(method: str, url: str, authorization: str) -> tuple[int, list[str], bytes]:
    """Return the status, the authentication challenges and the body."""
    headers = {"Accept": MANIFEST_TYPES if method == "HEAD" else "*/*", "User-Agent": "nomadpy"}
    request = urllib.request.Request(url, headers=headers, method=method)  # noqa: S310 - the caller checks the scheme
    if authorization:
        request.add_unredirected_header("Authorization", authorization)
    proxies = urllib.request.ProxyHandler({} if is_loopback(request.host) else None)
    opener = urllib.request.build_opener(proxies, _Redirects)
    try:
        with opener.open(request, timeout=TIMEOUT_S) as response:
            return response.status, [], response.read(_MAX_TOKEN_BYTES)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.headers.get_all("WWW-Authenticate", []), b""
