"""What a node can tell about the files in a volume, without revealing their names or contents."""

import posixpath
import re
from typing import Literal

from nomadpy.models.base import Wire
from nomadpy.models.calls.base import Call

Contents = Literal["plain", "partly plain", "state", "unknown"]
"""
- plain: nothing but static files, logs and uploads.
- partly plain: the same, as far as the inspection got within its limits.
- state: something that may be a database, or that is not recognized.
- unknown: the volume is missing or unreadable.
"""

DIGEST_TIMEOUT_S = 45
"""How long a node reads a volume for its digests."""
_PLAIN_DIRECTORY = re.compile(r"(.*[._-])?(assets|logs?|media|static|staticfiles|uploads?)")


class InspectRequest(Call, frozen=True, kw_only=True):
    """ClientHostVolume.Inspect. name: the volume's name, as a job in the namespace requests it."""

    node_id: str
    namespace: str
    name: str


class InspectReply(Call, frozen=True, kw_only=True):
    """`contents` is one of `Contents`. It is a string so that a newer node can add a value."""

    contents: str


class DigestRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Client.DigestVolume. mount_points: the relative paths of the empty files to skip. max_bytes: for all files together."""

    node_id: str = ""
    namespace: str = ""
    volume_id: str = ""
    mount_points: tuple[str, ...] = ()
    max_bytes: int | None = None
    token: str = ""


class VolumeDigest(Wire, frozen=True, kw_only=True):
    """The digests of a volume's files, with and without their owners and modes.

    Both are empty if the volume exceeds the requested size or is changing, or if `problem` says why it was not read.
    """

    exact: str = ""
    contents: str = ""
    problem: str = ""


def is_named_for_plain_files(path: str) -> bool:
    """Return whether a container path is named like a directory of static files, logs or uploads."""
    return bool(_PLAIN_DIRECTORY.fullmatch(posixpath.basename(posixpath.normpath(path))))
