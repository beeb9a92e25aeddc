"""Evaluate a download's preconditions and byte range (RFC 9110, sections 13 and 14). Pure.

A file's only validator is a strong entity tag, so the preconditions that compare dates do not apply.
"""

import re
from typing import NamedTuple

from nomadpy.api.messages import Request

_ENTITY_TAG = re.compile(r'(W/)?("[^"]*")')
_RANGE = re.compile(r"([0-9]*)-([0-9]*)")
_MAX_DIGITS = 19


class Selection(NamedTuple):
    """The response's status, and the bytes of the file that it has."""

    status: int
    start: int = 0
    length: int = 0


def select(request: Request, etag: str, size: int) -> Selection:
    """Return what a GET or HEAD request gets of a file. etag: with its quotes."""
    headers = request.headers
    if "If-Match" in headers and not _lists(request, "If-Match", etag, allows_weak=False):
        return Selection(412)
    if "If-None-Match" in headers and _lists(request, "If-None-Match", etag, allows_weak=True):
        return Selection(304)
    whole = Selection(200, 0, size)
    if request.method != "GET" or headers.get("If-Range", etag).strip() != etag:
        return whole
    ranges = _satisfiable(headers.get("Range", ""), size)
    if ranges == []:
        return Selection(416)
    # A server can ignore Range. Several ranges would need a multipart body, and an empty one has no Content-Range.
    if ranges is None or len(ranges) > 1 or not ranges[0]:
        return whole
    return Selection(206, ranges[0].start, len(ranges[0]))


def _lists(request: Request, header: str, etag: str, *, allows_weak: bool) -> bool:
    text = ",".join(request.headers.getall(header)).strip()
    return text == "*" or any(
        tag == etag and (allows_weak or not weak) for weak, tag in _ENTITY_TAG.findall(text)
    )


def _satisfiable(header: str, size: int) -> list[range] | None:
    """Return the ranges that the file can satisfy, or None if the header is invalid or has another unit."""
    unit, _, text = header.partition("=")
    specs = [spec.strip() for spec in text.split(",") if spec.strip()]
    if unit.lower() != "bytes" or not specs:
        return None
    ranges = []
    for spec in specs:
        match = _RANGE.fullmatch(spec)
        if match is None or spec == "-":
            return None
        first, last = match.groups()
        if not first:
            if suffix_length := _position(last):
                ranges.append(range(max(size - suffix_length, 0), size))
        elif last and _position(last) < _position(first):
            return None
        elif _position(first) < size:
            end = min(_position(last) + 1, size) if last else size
            ranges.append(range(_position(first), end))
    return ranges


def _position(digits: str) -> int:
    """Cut a number that exceeds every file's size, because `int` rejects very long ones."""
    return int(digits.lstrip("0")[:_MAX_DIGITS] or "0")
