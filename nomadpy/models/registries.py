"""Image registries: how an image names one, and where a namespace's logins are stored."""

import re
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import urlencode, urlsplit

DOCKER_HUB = "docker.io"
HUB_HOST = "registry-1.docker.io"
LOGINS = "nomad/registries/"
"""The prefix of the variables that hold logins. Nodes read them on behalf of tasks, which cannot."""

MANIFEST_TYPES = (
    "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, "
    "application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json"
)

_HUB_ALIASES = ("index.docker.io", HUB_HOST)
_LOOPBACK = re.compile(r"(localhost|127(\.\d+){3})(:\d+)?")
_IPV6_HOST = re.compile(r"\[[0-9a-f:]{2,39}\](:[0-9]{1,5})?")
_REPOSITORY = re.compile(r"[a-z0-9][a-z0-9._-]*(/[a-z0-9][a-z0-9._-]*)*")
_VERSION = re.compile(r"\w[\w.-]{0,127}|sha256:[0-9a-f]{64}", re.ASCII)
_HOST = re.compile(r"[a-z0-9][a-z0-9.-]{0,100}(:[0-9]{1,5})?")
_PARAMETER = r'([\w-]+)\s*=\s*("(?:[^"\\]|\\.)*"|[^\s,]*)[\s,]*'
_BEARER = re.compile(rf"(?:^|,)\s*bearer\s+((?:{_PARAMETER})*)", re.IGNORECASE)
_REJECTED = re.compile(
    r"no basic auth credentials|\bunauthorized(:|$)|authentication required|pull access denied|(^|: )denied(:|$)"
    r"|401 unauthorized|403 forbidden|invalid username/password|access to the resource is denied",
    re.IGNORECASE,
)


class ImageName(NamedTuple):
    """version: a tag or a digest."""

    registry: str
    repository: str
    version: str


def parse_image(image: str) -> ImageName:
    """Split an image's name by Docker's rules, without validating it."""
    name, _, digest = image.partition("@")
    first, slash, rest = name.partition("/")
    # A repository cannot have uppercase letters, so Docker takes such a component for a host.
    has_host = slash and (
        "." in first or ":" in first or first == "localhost" or first != first.lower()
    )
    registry = registry_host(first) if has_host else DOCKER_HUB
    repository, _, tag = (rest if has_host else name).partition(":")
    if registry == DOCKER_HUB and "/" not in repository:
        repository = f"library/{repository}"
    return ImageName(registry, repository, digest or tag or "latest")


def is_valid_image(name: ImageName) -> bool:
    """Whether each part of a name is safe to put in a URL."""
    is_host = _HOST.fullmatch(name.registry) or _IPV6_HOST.fullmatch(name.registry)
    return bool(
        is_host and _REPOSITORY.fullmatch(name.repository) and _VERSION.fullmatch(name.version)
    )


def is_loopback(registry: str) -> bool:
    """Docker allows plain HTTP for these registries."""
    return _LOOPBACK.fullmatch(registry) is not None


def token_url(challenges: Iterable[str], repository: str = "") -> str | None:
    """Return where to request a token, or None if no WWW-Authenticate header offers one. Raises ValueError."""
    if not (bearer := _BEARER.search(",".join(challenges))):
        return None
    fields = {name.lower(): value.strip('"') for name, value in re.findall(_PARAMETER, bearer[1])}
    scopes = fields.get("scope", f"repository:{repository}:pull" if repository else "").split()
    query = urlencode({"service": fields.get("service", ()), "scope": scopes}, doseq=True)
    realm = urlsplit(str(fields.get("realm", "")))
    return realm._replace(query="&".join(filter(None, (realm.query, query)))).geturl()


def registry_host(address: str) -> str:
    """Return the `HOST[:PORT]` of an address that `docker login` accepts."""
    host = address.lower().removeprefix("https://").removeprefix("http://").partition("/")[0]
    return DOCKER_HUB if host in _HUB_ALIASES else host


def login_path(registry: str) -> str:
    """Return the path of a login's variable, or "" for an invalid registry. Paths cannot have dots or colons."""
    return (
        LOGINS + registry.replace(".", "_").replace(":", "~") if _HOST.fullmatch(registry) else ""
    )


def registry_of_path(path: str) -> str:
    """The inverse of `login_path`."""
    return path.removeprefix(LOGINS).replace("_", ".").replace("~", ":")


def is_rejection(error: str) -> bool:
    """Whether the error of a pull means that the registry wants another login."""
    return _REJECTED.search(error) is not None
