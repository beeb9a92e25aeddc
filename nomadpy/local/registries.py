"""Check what a registry allows, with or without a login."""

from __future__ import annotations

import base64
import http.client
import json
import urllib.error
import urllib.request
from collections.abc import Sequence
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from nomadpy.local.docker_logins import basic_credentials
from nomadpy.local.docker_logins import has_docker_login as has_docker_login
from nomadpy.models.images import DIGEST
from nomadpy.models.registries import (
    DOCKER_HUB,
    HUB_HOST,
    MANIFEST_TYPES,
    ImageName,
    is_loopback,
    token_url,
)

TIMEOUT_S = 5.0
DENIED = (401, 403)
UNREACHABLE = 0
_MAX_TOKEN_BYTES = 1 << 20


class Manifest(NamedTuple):
    """status: the HTTP status, or UNREACHABLE. digest: "" unless the registry has the image."""

    status: int
    digest: str = ""

    @property
    def problem(self) -> str:
        """Why there is no digest."""
        if self.status in DENIED:
            return "the registry rejected your login; run `docker login` again"
        if self.status == UNREACHABLE:
            return "this machine cannot reach the registry"
        return f"the registry returned status {self.status} and no digest"


def anonymous_status(image: ImageName) -> int:
    """Return the HTTP status of an image's manifest, or UNREACHABLE. A HEAD request does not count as a pull."""
    return _manifest(image, "").status


def own_manifest(image: ImageName) -> Manifest:
    """Look up an image with the user's `docker login`, which the `docker` command cannot do without a pull."""
    credentials = basic_credentials(image.registry)
    return _manifest(image, credentials and f"Basic {credentials}")


def login_status(registry: str, username: str, password: str) -> int:
    """Return the HTTP status with which a registry responds to a login, or UNREACHABLE."""
    basic = base64.b64encode(f"{username}:{password}".encode()).decode()
    return _query("GET", registry, "", f"Basic {basic}").status


class _Response(NamedTuple):
    status: int
    challenges: Sequence[str] = ()
    body: bytes = b""
    digest: str = ""


def _manifest(image: ImageName, login: str) -> Manifest:
    path = f"{image.repository}/manifests/{image.version}"
    response = _query("HEAD", image.registry, path, login, image.repository)
    return Manifest(response.status, response.digest if DIGEST.fullmatch(response.digest) else "")


def _query(method: str, registry: str, path: str, login: str, repository: str = "") -> _Response:
    host = HUB_HOST if registry == DOCKER_HUB else registry
    url = f"{'http' if is_loopback(host) else 'https'}://{host}/v2/{path}"
    try:
        response = _request(method, url, "")
        if response.status != 401:
            return response
        if (location := token_url(list(response.challenges), repository)) is not None:
            realm = urlsplit(location)
            is_local = realm.scheme == "http" and is_loopback(host) and is_loopback(realm.netloc)
            if realm.scheme != "https" and not is_local:
                return _Response(UNREACHABLE)
            response = _request("GET", location, login)
            if response.status != 200:
                return response
            granted = json.loads(response.body)
            login = f"Bearer {granted.get('token') or granted['access_token']}"
        return _request(method, url, login) if login else response
    except (OSError, ValueError, KeyError, AttributeError, http.client.HTTPException):
        return _Response(UNREACHABLE)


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


def _request(method: str, url: str, authorization: str) -> _Response:
    headers = {"Accept": MANIFEST_TYPES if method == "HEAD" else "*/*", "User-Agent": "nomadpy"}
    request = urllib.request.Request(url, headers=headers, method=method)  # noqa: S310 - the caller checks the scheme
    if authorization:
        request.add_unredirected_header("Authorization", authorization)
    proxies = urllib.request.ProxyHandler({} if is_loopback(request.host) else None)
    opener = urllib.request.build_opener(proxies, _Redirects)
    try:
        with opener.open(request, timeout=TIMEOUT_S) as response:
            digest = response.headers.get("Docker-Content-Digest", "")
            return _Response(response.status, (), response.read(_MAX_TOKEN_BYTES), digest)
    except urllib.error.HTTPError as error:
        with error:
            return _Response(error.code, error.headers.get_all("WWW-Authenticate", []))
