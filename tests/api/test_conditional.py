"""Preconditions and ranges. The expected values follow RFC 9110, whose examples use a file of 10,000 bytes."""

from types import SimpleNamespace

import pytest
from multidict import CIMultiDict

from nomadpy.api.runs.conditional import select

WHOLE = (200, 0, 10_000)
FIRST = {"Range": "bytes=0-499"}


def selected(headers, method="GET", size=10_000):
    return select(SimpleNamespace(method=method, headers=CIMultiDict(headers)), '"xyzzy"', size)


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ("bytes=0-499", (206, 0, 500)),
        ("bytes=500-999", (206, 500, 500)),
        ("bytes=-500", (206, 9500, 500)),
        ("bytes=9500-", (206, 9500, 500)),
        ("BYTES=9999-20000", (206, 9999, 1)),
        ("bytes=-20000", (206, 0, 10_000)),
        (f"bytes={'0' * 30}1-{'9' * 5000}", (206, 1, 9999)),
        ("bytes=20000-, 0-0", (206, 0, 1)),
        ("bytes=10000-", (416, 0, 0)),
        ("bytes=-0", (416, 0, 0)),
        ("bytes=0-0,-1", WHOLE),
        *(
            (invalid, WHOLE)
            for invalid in ("bytes=5-4", "bytes=-", "bytes=", "bytes=٣-", "lines=1-2")
        ),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_range_selects_its_bytes(header, expected):
    assert selected({"Range": header}) == expected


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"If-None-Match": '"xyzzy"'}, 304),
        ({"If-None-Match": '"r2d2,xxxx", W/"xyzzy"'} | FIRST, 304),
        ([("If-None-Match", '"r2d2"'), ("If-None-Match", '"xyzzy"')], 304),
        ({"If-None-Match": "*"}, 304),
        ({"If-None-Match": '"r2d2"'} | FIRST, 206),
        ({"If-Match": '"xyzzy"'}, 200),
        ({"If-Match": 'W/"xyzzy"', "If-None-Match": "*"}, 412),
        ({"If-Range": '"xyzzy"'} | FIRST, 206),
        ({"If-Range": 'W/"xyzzy"'} | FIRST, 200),
        ({"If-Range": "Sat, 29 Oct 1994 19:43:31 GMT"} | FIRST, 200),
        ({"If-Range": '"r2d2"', "Range": "bytes=10000-"}, 200),
    ],
)
def test_preconditions_come_before_the_range(headers, status):
    assert selected(headers).status == status


def test_head_ignores_a_range_and_an_empty_file_has_none():
    assert selected(FIRST, "HEAD") == WHOLE
    assert selected({"Range": "bytes=0-"}, size=0).status == 416
    assert selected({"Range": "bytes=-1"}, size=0).status == 200
