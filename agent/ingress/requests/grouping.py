"""Reduce paths and client addresses, which strangers choose, to short and harmless keys. Pure."""

from __future__ import annotations

import functools
import ipaddress
import re

from nomadpy.agent.ingress.backends import CACHED, digest

MAX_SEGMENTS = 6
MAX_GROUP = 100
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


@functools.lru_cache(maxsize=CACHED)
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


@functools.lru_cache(maxsize=CACHED)
def client_key(address: str) -> str:
    """Return a key that is the same on every node. An IPv6 client can use any address of its /64."""
    if ":" not in address:
        return digest(address, 12)
    try:
        parsed = ipaddress.IPv6Address(address)
    except ValueError:
        return digest(address, 12)
    return digest(str(parsed.ipv4_mapped or parsed.packed[:8].hex()), 12)
