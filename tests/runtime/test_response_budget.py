"""Unsent responses take bounded memory, and one slow reader cannot lock out the others."""

import contextlib

import pytest

from nomadpy.runtime import response_budget
from nomadpy.runtime.errors import DefiniteError


def test_equal_responses_count_once_and_only_busy_receivers_are_rejected(monkeypatch):
    monkeypatch.setattr(response_budget, "MAX_BYTES", 150)
    hold = response_budget.ResponseBudget().hold
    with contextlib.ExitStack() as stack:
        copies = [stack.enter_context(hold(bytes(100), "slow")) for _ in range(300)]
        assert len(set(map(id, copies))) == 1
        with pytest.raises(DefiniteError, match="retry later") as rejected:
            stack.enter_context(hold(b"x" * 100, "slow"))
        assert rejected.value.status == 429
        assert stack.enter_context(hold(b"y" * 100, "other")) == b"y" * 100
    with hold(b"a" * 70, "slow"), hold(b"b" * 70, "slow") as body:
        assert body == b"b" * 70
