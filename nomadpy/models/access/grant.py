"""Grants: each lets the Docker tasks of one stack use one thing that nodes deny by default."""

import posixpath
import re
from collections.abc import Iterable

from nomadpy.models.base import Wire
from nomadpy.models.calls.base import Call

GRANTS_ATTRIBUTE = "driver.docker.allow_grants"
"""Whether a node honors grants: "true" or "false". Older nodes lack it, and honor none."""
FORMS = "path=PATH, path=PATH:ro, device=/dev/NAME, cap=NAME, security-opt=OPTION, log-driver=NAME, runtime=NAME, nfs=HOST:PATH or privileged"
_ACCESS = re.compile(
    r"privileged|cap=[a-z_]+|(?:security-opt|log-driver|runtime)=[\w.:=/-]+"
    r"|nfs=[\w.:-]+:/[^$*,]*"
    r"|path=(?P<path>/(?!/)[^:$*]*)(?::ro)?|device=(?P<device>/dev/(?!shm/)[^$*]+)"
)


class Grant(Wire, frozen=True, kw_only=True):
    """`access` has one of the forms that `stack grant` takes. `granted_by` is a token's name, and `create_time` is in Unix nanoseconds."""

    namespace: str = ""
    stack: str = ""
    access: str = ""
    granted_by: str = ""
    create_time: int = 0


class NodeGrants(Call, frozen=True, kw_only=True):
    """The grants of one namespace, for a node."""

    index: int
    grants: list[Grant]
    is_team: bool = True


def access_error(access: str) -> str:
    """Return why this cannot be granted, or ""."""
    if len(access) <= 512 and access.isprintable() and (match := _ACCESS.fullmatch(access)):
        path = match["path"] or match["device"] or "/"
        if path == posixpath.normpath(path):
            return ""
    return f"cannot grant {access[:100]!r}: use {FORMS}. Paths must be absolute, without `..`, wildcards or a trailing slash"


def granted_to(stack: str, grants: Iterable[Grant]) -> set[str]:
    """Return a stack's access, given its namespace's grants. A writable path can also be mounted read-only."""
    granted = {grant.access for grant in grants if grant.stack == stack}
    return granted | {f"{access}:ro" for access in granted if re.fullmatch("path=[^:]+", access)}


def path_access(path: str, *, read_only: bool) -> str:
    """Return the access that a mount of a host path needs."""
    return f"path={posixpath.normpath(path)}{':ro' if read_only else ''}"


def is_read_only(volume: str) -> bool:
    """Whether a Docker `SOURCE:TARGET:OPTIONS` string is read-only."""
    return {"ro", "rw"} & {*",".join(volume.split(":")[2:]).split(",")} == {"ro"}
