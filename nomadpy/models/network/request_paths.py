"""Reduce the paths of requests, which strangers choose, to short and harmless groups. Pure."""

import functools
import re

MAX_SEGMENTS = 6
MAX_GROUP = 100
PAGE_EXTENSIONS = ("html", "htm", "php", "asp", "aspx", "jsp", "cgi")
_CACHED = 2048
_NAME = re.compile(r"[A-Za-z0-9._~-]{0,40}")
_ID = re.compile(
    r"""
      ^[\d._-]*\d(\.[a-z]+)?$          # 17, 2030-01-02, 17.json
    | \d{3}                            # order-1234
    | \d[A-Za-z]+\d                    # hashes and UUIDs
    | ^(?=.*\d)[0-9a-f-]{7,}$
    | ^(?=.*\d)(?=.*[A-Z])[\w-]{10,}$  # Base64
    """,
    re.VERBOSE,
)
_EXTENSION = re.compile(r"\.[a-z]{2,5}[234]?$")


@functools.lru_cache(maxsize=_CACHED)
def path_group(path: str) -> str:
    """Replace IDs, tokens and unusual text with `:id`, and the end of a long path with `...`."""
    group = ""
    for position, segment in enumerate(path.removeprefix("/").split("/")):
        name = _segment_group(segment)
        if position == MAX_SEGMENTS or len(group) + len(name) >= MAX_GROUP:
            return f"{group}/..."
        group += f"/{name}"
    return group


def _segment_group(segment: str) -> str:
    if _NAME.fullmatch(segment) and not _ID.search(segment):
        return segment
    extension = _EXTENSION.search(segment)
    return f":id{extension[0]}" if extension else ":id"


def is_asset(path: str) -> bool:
    """Return whether a path or its group names a file, such as a script or an image.

    Builds put a hash into such names, so a release is expected to remove some of them.
    """
    extension = _EXTENSION.search(path)
    return extension is not None and extension[0][1:] not in PAGE_EXTENSIONS
