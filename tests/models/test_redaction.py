"""Logged calls contain no credentials."""

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.envelope import QueryOptions, WriteOptions

HIDDEN = "11111111-2222-4333-8444-555555555555"


@pytest.mark.parametrize(
    "call",
    [
        calls.Read(id="web", options=QueryOptions(token=HIDDEN)),
        calls.Write(id="web", options=WriteOptions(token=HIDDEN)),
        calls.ExecStart(alloc_id="web", task="t", command=["ls"], token=HIDDEN),
        calls.NodeHeartbeat(node_id="web", secret_id=HIDDEN, status="ready"),
    ],
)
def test_logged_call_shows_its_subject_but_no_credential(call: msgspec.Struct) -> None:
    assert HIDDEN not in repr(call)
    assert "'web'" in repr(call)
