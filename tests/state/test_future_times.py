"""Which stored times move back after a clock was ahead, and how far."""

import msgspec
import pytest
from msgspec import inspect

from nomadpy.feature_state.alerts import ALERT_SILENCES
from nomadpy.feature_state.node_pool_scaling.state import POOL_SCALING
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.feature_state.service_faults import SERVICE_FAULTS
from nomadpy.fsm import commands
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import EntryCodec
from nomadpy.models.gotime import from_ns, to_ns
from nomadpy.runtime.units import SECOND
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore

HOUR = 3600 * SECOND
NOW = 500_000 * HOUR
AHEAD = NOW + 9000 * HOUR
DEADLINES = {
    "expires_ns",
    "wait_until",
    "force_deadline",
    "require_progress_by",
    "publish_time",
    "end_time",
    "add_after",
    "until",
}
TEXT_TIMES = {"wait_until", "force_deadline", "require_progress_by", "started_at"}


def sample(kind, time_ns, name=""):
    """Build a value in which every event is at `time_ns`, and every deadline an hour later."""
    at_ns = time_ns + HOUR if name in DEADLINES else time_ns
    match kind:
        case inspect.Metadata():
            return HOUR if name == "progress_deadline" else sample(kind.type, time_ns, name)
        case inspect.UnionType():
            return sample(kind.types[0], time_ns, name)
        case inspect.StructType() if name != "job":
            return kind.cls(
                **{field.name: sample(field.type, time_ns, field.name) for field in kind.fields}
            )
        case inspect.DictType():
            return {"0": sample(kind.value_type, time_ns)}
        case inspect.ListType() | inspect.VarTupleType():
            return [sample(kind.item_type, time_ns)]
        case inspect.IntType():
            return at_ns // SECOND if name == "status_updated_at" else at_ns
    return from_ns(at_ns) if name in TEXT_TIMES else None


@pytest.mark.parametrize("table", SCHEMA.time_rules, ids=lambda table: table.name)
def test_a_rule_changes_only_a_row_from_the_future_and_only_once(table):
    rule, kind = SCHEMA.time_rules[table], inspect.type_info(table.row_type)
    past = sample(kind, NOW - HOUR)
    assert rule(past, NOW) is past
    future = sample(kind, AHEAD)
    moved = rule(future, NOW)
    assert moved != future
    assert rule(moved, NOW) is moved


@pytest.mark.parametrize(
    ("table", "path"),
    [
        (schema.ACL_TOKENS, "expires_ns"),
        (ALERT_SILENCES, "end_time"),
        (schema.DEPLOYMENTS, "task_groups.0.require_progress_by"),
        (schema.EVALS, "wait_until"),
        (schema.NODES, "drain_strategy.force_deadline"),
        (POOL_SCALING, "add_after"),
        (POOL_SCALING, "removal.until"),
        (schema.RESTARTS, "end_time"),
        (schema.ROOT_KEYS, "publish_time"),
        (SERVICE_FAULTS, "status.end_time"),
    ],
)
def test_a_deadline_keeps_its_length(table, path):
    value = SCHEMA.time_rules[table](sample(inspect.type_info(table.row_type), AHEAD), NOW)
    for part in path.split("."):
        value = value[part] if isinstance(value, dict) else getattr(value, part)
    assert (to_ns(value) if isinstance(value, str) else value) == NOW + HOUR


def test_a_token_without_an_expiry_gets_none():
    token = sample(inspect.type_info(schema.ACL_TOKENS.row_type), AHEAD)
    assert (
        SCHEMA.time_rules[schema.ACL_TOKENS](
            msgspec.structs.replace(token, expires_ns=0), NOW
        ).expires_ns
        == 0
    )


@pytest.mark.parametrize(("log_format", "applied_at"), [(13, 3), (14, 2)])
def test_retries_are_recognized_after_an_entry_from_the_future_since_format_14(
    log_format, applied_at
):
    machine = StateMachine(StateStore(SCHEMA))
    command = commands.ClusterMetadataSet(cluster_id="c", log_format=log_format)
    for index, (request_id, now_ns) in enumerate([("", AHEAD), ("a", NOW), ("a", NOW)], 1):
        entry = commands.Entry(request_id=request_id, now_ns=now_ns, command=command)
        result = machine.apply(index, EntryCodec(SCHEMA).encode(entry))
    assert result.index == applied_at
