"""Image registries: how an image names one, and where a namespace's logins are stored."""

from __future__ import annotations

import re
from typing import NamedTuple

DOCKER_HUB = "docker.io"
LOGINS = "nomad/registries/"
"""The prefix of the variables that hold logins. Nodes read them on behalf of tasks, which cannot."""

_HUB_ALIASES = ("index.docker.io", "registry-1.docker.io")
_HOST = re.compile(r"[a-z0-9][a-z0-9.-]{0,100}(:[0-9]{1,5})?")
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
