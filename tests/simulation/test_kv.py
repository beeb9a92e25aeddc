"""KV transactions and locks under faults. Replay a seed with `./run sim --kv --seeds SEED --log debug`."""

import msgspec
import pytest

from nomadpy.feature_state.kv import operations
from nomadpy.fsm import formats
from nomadpy.server.integrations.kv import session_timers
from nomadpy.simulator.scenario import run_seed
from nomadpy.state.tables import restored_locks
from tests.support import selection


def apply_without_check_and_set(tx, namespace, operation, apply=operations.apply):
    verb = "set" if operation.verb == "cas" else operation.verb
    return apply(tx, namespace, msgspec.structs.replace(operation, verb=verb))


@pytest.mark.slow
@pytest.mark.seeded
@pytest.mark.parametrize("seed", selection.seeds(60 if selection.LONG else 1, failed=()))
def test_transactions_are_atomic_and_locks_are_exclusive(seed):
    verdict = run_seed(seed, kv=True, trouble_s=25.0)
    assert not verdict.violation, verdict.faults


@pytest.mark.long
@pytest.mark.parametrize(
    ("module", "name", "broken", "violation"),
    [
        (session_timers, "TTL_MULTIPLIER", 0.1, "expired during its lease"),
        (session_timers, "MAX_LOCK_DELAY_NS", 0, "during its lock delay"),
        (operations, "apply", apply_without_check_and_set, "was not atomic"),
        (restored_locks, "SINCE_FORMAT", formats.HIGHEST + 1, "a restore moved the lock"),
    ],
)
def test_control_a_broken_server_is_caught(monkeypatch, module, name, broken, violation):
    monkeypatch.setattr(module, name, broken)
    violations = (run_seed(seed, kv=True, trouble_s=30.0).violation for seed in (1, 2, 4, 5))
    assert any(violation in message for message in violations)
