"""Packed plans round-trip exactly, and inconsistent columns leave the state unchanged."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.fsm.commands import JobRegister, NodeRegister, PackedPlans, PlanResults
from nomadpy.fsm.packing import PackedPlan, pack, unpack
from nomadpy.models.allocations.allocation import Allocation, AllocationMetric, NodeScoreMeta
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.scheduling.plan import Plan
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.fsm.fsm_samples import Machine, alloc, evaluation, job, node, plan

_SCORE = st.sampled_from([0.0, -0.0, 0.25, 1 / 3, -1.0, 5e-324, 1e300])
_SCORES = st.builds(
    NodeScoreMeta,
    node_id=st.sampled_from(["", "n1", "n2", "n3"]),
    norm_score=_SCORE,
    scores=st.none()
    | st.dictionaries(st.sampled_from(["binpack", "devices", "node-affinity"]), _SCORE),
)
_METRICS = st.builds(
    AllocationMetric,
    nodes_evaluated=st.integers(0, 2),
    nodes_available=st.sampled_from([None, {"dc1": 3}]),
    score_meta_data=st.none() | st.lists(_SCORES, max_size=3),
)
_ALLOCS = st.builds(
    Allocation,
    id=st.sampled_from(["a1", "a2", "a3"]),
    name=st.sampled_from(["", "web.group[0]", "web.group[1]"]),
    node_id=st.sampled_from(["", "n1", "n2"]),
    node_name=st.sampled_from(["", "one", "two"]),
    metrics=st.none() | _METRICS,
    task_group=st.sampled_from(["group", "other"]),
    resources=st.sampled_from([None, Resources(cpu=1)]),
    job=st.sampled_from([None, None, job()]),
    previous_allocation=st.sampled_from(["", "", "a9"]),
)


def round_trip(packed: PackedPlan) -> PackedPlan:
    """Return the plan as another server decodes it."""
    return msgspec.msgpack.decode(msgspec.msgpack.encode(packed), type=PackedPlan)


@given(st.lists(_ALLOCS, max_size=6))
def test_packing_round_trips_exactly(allocs: list[Allocation]) -> None:
    new_plan = plan(*allocs, evaluations=[evaluation("e1")])
    unpacked = unpack(round_trip(pack(new_plan)))
    assert unpacked == new_plan
    # Compare bytes, because equality ignores key order and treats 0.0 and -0.0 alike.
    assert msgspec.msgpack.encode(unpacked) == msgspec.msgpack.encode(new_plan)


def many(number: int) -> Plan:
    """Return a typical plan: near-identical allocations whose neighbors share scores."""
    scores = [
        NodeScoreMeta(
            node_id=f"node-{n}", norm_score=1 / (n + 3), scores={"binpack": n / 7, "devices": 0.0}
        )
        for n in range(number + 4)
    ]
    return plan(
        *(
            alloc(
                f"a{n:05}",
                name=f"web.group[{n}]",
                node_id=f"node-{n % 7}",
                metrics=AllocationMetric(nodes_evaluated=7, score_meta_data=scores[n : n + 5]),
            )
            for n in range(number)
        )
    )


def test_a_plan_of_one_group_is_one_run_whose_scores_are_written_once() -> None:
    original = many(50)
    (placed,) = pack(original).placed
    assert (len(placed.ids), len(placed.scores.at), len(placed.metrics)) == (50, 54, 1)
    first, second, *_ = unpack(round_trip(pack(original))).placements
    assert first.metrics is not None
    assert second.metrics is not None
    assert first.metrics.score_meta_data is not None
    assert second.metrics.score_meta_data is not None
    assert first.metrics.score_meta_data[1] is second.metrics.score_meta_data[0]


def test_a_packed_plan_is_much_shorter() -> None:
    original = many(200)
    short, long = msgspec.msgpack.encode(pack(original)), msgspec.msgpack.encode(original)
    assert len(short) < len(long) / 6


def test_dissimilar_allocation_starts_a_new_run() -> None:
    new_plan = plan(alloc("a1"), alloc("a2"), alloc("a3", task_group="other"), alloc("a4"))
    assert [placed.ids for placed in pack(new_plan).placed] == [["a1", "a2"], ["a3"], ["a4"]]


def ready() -> Machine:
    m = Machine()
    m.run(NodeRegister(node=node()))
    m.run(JobRegister(job=job(), evaluation=evaluation("e1")))
    return m


@pytest.mark.parametrize(
    "damage",
    [
        {"at": [9, 9]},
        {"ids": ["a1"]},
        {"metric_at": [7, 7]},
        {"scored": [99] * 10},
        {"scored": [0] * 9},
        {"score_counts": [5, 4]},
        {"names": []},
    ],
    ids=lambda damage: next(iter(damage)),
)
def test_inconsistent_columns_change_nothing(damage: dict[str, Any]) -> None:
    m = ready()
    packed = pack(many(2))
    damaged = PackedPlan(packed.plan, [msgspec.structs.replace(packed.placed[0], **damage)])
    before = m.state.tables
    error = m.apply_rejected(PackedPlans(plans=[damaged]))
    assert isinstance(error, InvalidRequestError)
    assert m.state.tables == before


def test_missing_score_component_changes_nothing() -> None:
    m = ready()
    packed = pack(many(2))
    (placed,) = packed.placed
    scores = msgspec.structs.replace(placed.scores, parts=placed.scores.parts[1:])
    damaged = PackedPlan(packed.plan, [msgspec.structs.replace(placed, scores=scores)])
    assert isinstance(m.apply_rejected(PackedPlans(plans=[damaged])), InvalidRequestError)


def test_packed_and_unpacked_entries_produce_the_same_state() -> None:
    original = many(30)
    first, other = ready(), ready()
    assert first.run(PackedPlans(plans=[pack(original)])) == [""]
    assert other.run(PlanResults(plans=[original])) == [""]
    assert list(first.state.tables["allocs"].keys()) == [alloc.id for alloc in original.placements]
    assert first.store.checksum() == other.store.checksum()
