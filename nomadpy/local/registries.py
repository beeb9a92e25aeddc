"""Check what a registry allows, with or without a login."""

import http.client
import json
import urllib.error
import urllib.request
from collections.abc import Sequence
from typing import Any, NamedTuple
from urllib.parse import urlencode, urlsplit

from nomadpy.local.docker_logins import DockerLogin, docker_login, password_login
from nomadpy.models.images import DIGEST
from nomadpy.models.registries import (
    DOCKER_HUB,
    HUB_HOST,
    MANIFEST_TYPES,
    ImageName,
    is_loopback,
    token_url,
)
from nomadpy.runtime.network.http_proxy import route
from nomadpy.runtime.network.urllib_proxy import ProxyHandler

TIMEOUT_S = 5.0
DENIED = (401, 403)
UNREACHABLE = 0
_MAX_TOKEN_BYTES = 1 << 20


class Manifest(NamedTuple):
    """status: the HTTP status, or UNREACHABLE. digest: "" unless the registry has the image.

    route: names the proxy, if the request used one.
    """

    status: int
    digest: str = ""
    route: str = ""

    @property
    def problem(self) -> str:
        """Why there is no digest."""
        if self.status in DENIED:
            return "the registry rejected your login; run `docker login` again"
        if self.status == UNREACHABLE:
            return f"this machine cannot reach the registry{self.route}"
        return f"the registry returned status {self.status} and no digest"


def anonymous_status(image: ImageName) -> int:
    """Return the HTTP status of an image's manifest, or UNREACHABLE. A HEAD request does not count as a pull."""
    return _manifest(image, DockerLogin()).status


def own_manifest(image: ImageName) -> Manifest:
    """Look up an image with the user's `docker login`, which the `docker` command cannot do without a pull."""
    return _manifest(image, docker_login(image.registry))


def login_status(registry: str, username: str, password: str) -> int:
    """Return the HTTP status with which a registry responds to a login, or UNREACHABLE."""
    return _query("GET", registry, "", password_login(username, password)).status


class _Response(NamedTuple):
    status: int
    challenges: Sequence[str] = ()
    body: bytes = b""
    digest: str = ""


def _manifest(image: ImageName, login: DockerLogin) -> Manifest:
    path = f"{image.repository}/manifests/{image.version}"
    response = _query("HEAD", image.registry, path, login, image.repository)
    digest = response.digest if DIGEST.fullmatch(response.digest) else ""
    return Manifest(response.status, digest, route(_base_url(image.registry)))


def _base_url(registry: str) -> str:
    host = HUB_HOST if registry == DOCKER_HUB else registry
    return f"{'http' if is_loopback(host) else 'https'}://{host}/v2/"


def _query(
    method: str, registry: str, path: str, login: DockerLogin, repository: str = ""
) -> _Response:
    url = _base_url(registry) + path
    authorization = login.basic and f"Basic {login.basic}"
    try:
        response = _request(method, url, "")
        if response.status != 401:
            return response
        if (location := token_url(list(response.challenges), repository)) is not None:
            realm = urlsplit(location)
            is_local = (
                realm.scheme == "http" and is_loopback(registry) and is_loopback(realm.netloc)
            )
            if realm.scheme != "https" and not is_local:
                return _Response(UNREACHABLE)
            if login.identity_token:
                response = _exchange(location, login.identity_token)
            else:
                response = _request("GET", location, authorization)
            if response.status != 200:
                return response
            granted = json.loads(response.body)
            authorization = f"Bearer {granted.get('token') or granted['access_token']}"
        return _request(method, url, authorization) if authorization else response
    except OSError, ValueError, KeyError, AttributeError, http.client.HTTPException:
        return _Response(UNREACHABLE)


def _exchange(location: str, identity_token: str) -> _Response:
    """Request an access token with OAuth2, which takes the service and the scope in the body."""
    grant = {"grant_type": "refresh_token", "refresh_token": identity_token, "client_id": "nomadpy"}
    form = f"{urlencode(grant)}&{urlsplit(location).query}"
    return _request("POST", location, "", form.encode())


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


def _request(method: str, url: str, authorization: str, form: bytes | None = None) -> _Response:
    headers = {"Accept": MANIFEST_TYPES if method == "HEAD" else "*/*", "User-Agent": "nomadpy"}
    request = urllib.request.Request(url, form, headers=headers, method=method)  # noqa: S310 - the caller checks the scheme
    if authorization:
        request.add_unredirected_header("Authorization", authorization)
    opener = urllib.request.build_opener(ProxyHandler(), _Redirects)
    try:
        with opener.open(request, timeout=TIMEOUT_S) as response:
            digest = response.headers.get("Docker-Content-Digest", "")
            return _Response(response.status, (), response.read(_MAX_TOKEN_BYTES), digest)
    except urllib.error.HTTPError as error:
        with error:
            return _Response(error.code, error.headers.get_all("WWW-Authenticate", []))
