"""Invariants under random command sequences, many of them invalid.

Few names are used, so that commands touch the same rows. A model counts garbage-collected rows.
"""

from collections import Counter
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import commands as c
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import encode_entry
from nomadpy.fsm.commands import Command, Entry
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocDeploymentStatus,
    DesiredTransition,
)
from nomadpy.models.autoscaling.scaling import ScalingEvent
from nomadpy.models.cluster.operator import SchedulerConfiguration
from nomadpy.models.jobs.job import Job, ParameterizedJobConfig, TaskGroupSummary
from nomadpy.models.nodes.node import DrainStrategy, NodeEvent, NodePool
from nomadpy.models.scheduling.deployment import DeploymentState
from nomadpy.models.scheduling.plan import AllocStop, DeploymentStatusUpdate, JobRef, Plan
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.state.derive import job_status
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.table import values
from nomadpy.state.persistence import persist
from tests.support.fsm.fsm_samples import (
    SECOND,
    START_NS,
    Machine,
    alloc,
    deployment,
    evaluation,
    job,
    node,
    plan,
)

BINS = {
    "pending": "starting",
    **{s: s for s in ("running", "complete", "failed", "lost", "unknown")},
}

sampled_from = st.sampled_from
job_ids = sampled_from(["web", "db", "etl", "etl/dispatch-1", "etl/dispatch-2"])
alloc_ids = sampled_from(["a1", "a2", "a3", "a4", "a5"])
eval_ids = sampled_from(["e1", "e2", "e3", "e4"])
node_ids = sampled_from(["n1", "n2"])
deployment_ids = sampled_from(["d1", "d2"])
statuses = sampled_from(["pending", "running", "complete", "failed", "lost", "unknown", "bogus"])
healths = sampled_from([None, True, False])


@st.composite
def jobs(draw: Any) -> Job:
    job_id = draw(job_ids)
    fields: dict[str, Any] = {"type": draw(sampled_from(["service", "batch", "system"]))}
    if job_id == "etl":
        fields = {"type": "batch", "parameterized_job": ParameterizedJobConfig()}
    elif job_id.startswith("etl/"):
        fields = {"type": "batch", "parent_id": "etl", "dispatched": True}
    groups = draw(sampled_from([("group",), ("group", "other")]))
    return job(job_id, count=draw(st.integers(1, 3)), groups=groups, **fields)


@st.composite
def evaluations(draw: Any) -> Any:
    job_id = draw(job_ids)
    # An evaluation always belongs to one job, which its ID encodes.
    return evaluation(
        f"{draw(eval_ids)}-{job_id}",
        job_id,
        status=draw(sampled_from(["pending", "blocked", "complete", "failed", "canceled"])),
        queued_allocations=draw(
            sampled_from([None, {"group": 2}, {"group": 0, "other": 1, "gone": 1}])
        ),
    )


maybe_evals = st.lists(evaluations(), max_size=2)


@st.composite
def allocs(draw: Any, job_id: str | None = None) -> Allocation:
    health = draw(sampled_from([None, AllocDeploymentStatus(), AllocDeploymentStatus(canary=True)]))
    return alloc(
        draw(alloc_ids),
        job_id or draw(job_ids),
        node_id=draw(node_ids),
        client_status=draw(sampled_from(["pending", "pending", "lost", "unknown"])),
        deployment_id=draw(sampled_from(["", "d1", "d2"])),
        deployment_status=health,
        previous_allocation=draw(sampled_from(["", "a1", "a2"])),
    )


@st.composite
def reports(draw: Any) -> Allocation:
    return alloc(
        draw(alloc_ids),
        client_status=draw(statuses),
        deployment_status=AllocDeploymentStatus(healthy=draw(healths)),
    )


@st.composite
def plans(draw: Any) -> Plan:
    job_id = draw(job_ids)
    # The scheduler keeps an allocation in one group of one job, which its ID encodes.
    placements = [
        msgspec.structs.replace(
            a, id=f"{a.id}-{job_id}", task_group="other" if a.id > "a3" else "group"
        )
        for a in draw(st.lists(allocs(job_id=job_id), max_size=3, unique_by=lambda a: a.id))
    ]
    stops = [
        AllocStop(
            alloc_id=f"{draw(alloc_ids)}-{job_id}",
            node_id="n1",
            desired_status=draw(sampled_from(["stop", "evict", "run"])),
            client_status=draw(sampled_from(["", "lost", "unknown"])),
        )
        for _ in range(draw(st.integers(0, 2)))
    ]
    planned = draw(st.booleans())
    state = DeploymentState(
        desired_total=2, progress_deadline=SECOND, desired_canaries=draw(st.integers(0, 1))
    )
    return Plan(
        eval_id="e1",
        job=JobRef(namespace="default", job_id=job_id, version=draw(st.integers(0, 3))),
        placements=placements,
        stops=stops,
        deployment=deployment(draw(deployment_ids), job_id, task_groups={"group": state})
        if planned
        else None,
        deployment_updates=[
            DeploymentStatusUpdate(
                deployment_id=draw(deployment_ids), status="cancelled", description="x"
            )
        ]
        if draw(st.booleans())
        else [],
        evaluations=draw(maybe_evals),
    )


full_eval_ids = st.builds(lambda e, j: f"{e}-{j}", eval_ids, job_ids)
full_ids = st.builds(lambda a, j: f"{a}-{j}", alloc_ids, job_ids)
named_reports = st.builds(lambda a, i: msgspec.structs.replace(a, id=i), reports(), full_ids)
maybe_index = sampled_from([None, None, 0, 1])

COMMANDS: st.SearchStrategy[Command] = st.one_of(
    st.builds(
        c.JobRegister, job=jobs(), evaluation=st.none() | evaluations(), enforce_index=maybe_index
    ),
    st.builds(c.JobRegister, job=jobs()),
    st.builds(
        c.JobDeregister,
        namespace=st.just("default"),
        job_id=job_ids,
        purge=st.booleans(),
        evaluation=st.none() | evaluations(),
    ),
    st.builds(
        c.JobStability,
        namespace=st.just("default"),
        job_id=job_ids,
        version=st.integers(0, 2),
        stable=st.booleans(),
    ),
    st.builds(
        c.JobTag,
        namespace=st.just("default"),
        job_id=job_ids,
        version=st.none() | st.integers(0, 2),
        name=sampled_from(["x", "y"]),
        unset=st.booleans(),
    ),
    st.builds(
        c.JobScale,
        namespace=st.just("default"),
        job_id=sampled_from(["web"]),
        group=sampled_from(["group", "no"]),
        event=st.just(ScalingEvent()),
        job=st.none() | st.builds(job, count=st.integers(1, 4)),
    ),
    st.builds(
        c.NodeRegister, node=st.builds(node, node_ids, secret_id=sampled_from(["s", "s", "t"]))
    ),
    st.builds(
        c.NodeStatus,
        node_id=node_ids,
        status=sampled_from(["ready", "down", "disconnected", "no"]),
        event=st.just(NodeEvent(message="m")),
        evaluations=maybe_evals,
    ),
    st.builds(
        c.NodeDrain,
        node_id=node_ids,
        drain=sampled_from([None, DrainStrategy()]),
        mark_eligible=st.booleans(),
    ),
    st.builds(
        c.NodeEligibility, node_id=node_ids, eligibility=sampled_from(["eligible", "ineligible"])
    ),
    st.builds(c.NodeDeregister, node_ids=st.lists(node_ids, max_size=2)),
    st.builds(c.EvalUpsert, evals=st.lists(evaluations(), max_size=3)),
    st.builds(
        c.EvalDelete,
        eval_ids=st.lists(full_eval_ids, max_size=2),
        alloc_ids=st.lists(full_ids, max_size=3),
    ),
    st.builds(
        c.AllocClientUpdate, allocs=st.lists(named_reports, max_size=4), evaluations=maybe_evals
    ),
    st.builds(c.AllocClientUpdate, allocs=st.lists(named_reports, max_size=4)),
    st.builds(
        c.AllocTransition,
        transitions=st.dictionaries(full_ids, st.just(DesiredTransition(migrate=True))),
    ),
    st.builds(c.PlanResults, plans=st.lists(plans(), min_size=1, max_size=2)),
    st.builds(c.PlanResults, plans=st.lists(plans(), min_size=1, max_size=1)),
    st.builds(
        c.DeploymentUpdate,
        deployment_id=deployment_ids,
        status=sampled_from(["running", "paused", "failed", "successful"]),
        job=st.none() | jobs(),
    ),
    st.builds(
        c.DeploymentAllocHealth,
        deployment_id=deployment_ids,
        healthy=st.lists(full_ids, max_size=2),
        unhealthy=st.lists(full_ids, max_size=1),
    ),
    st.builds(
        c.DeploymentPromote, deployment_id=deployment_ids, groups=sampled_from([None, ["group"]])
    ),
    st.builds(c.DeploymentDelete, ids=st.lists(deployment_ids, max_size=1)),
    st.builds(c.JobBatchPurge, jobs=st.lists(st.tuples(st.just("default"), job_ids), max_size=2)),
    st.builds(c.NodePoolUpsert, pools=st.just([NodePool(name="gpu")])),
    st.builds(c.NodePoolDelete, names=sampled_from([["gpu"], ["default"], ["all"]])),
    st.builds(c.SchedulerConfigSet, config=st.just(SchedulerConfiguration()), cas=maybe_index),
    st.builds(c.RootKeyUpsert, key=st.builds(RootKey, key_id=sampled_from(["k1", "k2"]))),
    st.builds(c.RootKeyDelete, key_id=sampled_from(["k1", "k2"])),
    st.builds(c.ClusterMetadataSet, cluster_id=sampled_from(["x", "y"])),
    st.just(c.Noop()),
)


SEQUENCES = st.lists(COMMANDS, min_size=12, max_size=40)


def _setup_commands() -> list[Command]:
    """Give every job an allocation in a deployment, on two nodes, for random commands to act on."""
    begin: list[Command] = [c.NodeRegister(node=node(n, secret_id="s")) for n in ("n1", "n2")]
    parent = job("etl", type="batch", parameterized_job=ParameterizedJobConfig())
    begin += [
        c.JobRegister(job=job("web"), evaluation=evaluation("e1-web", "web")),
        c.JobRegister(job=job("db", type="batch"), evaluation=evaluation("e2-db", "db")),
        c.JobRegister(job=parent),
    ]
    for n in (1, 2):
        child = job(f"etl/dispatch-{n}", type="batch", parent_id="etl", dispatched=True)
        begin.append(c.JobRegister(job=child, evaluation=evaluation(f"e{n}-{child.id}", child.id)))
    for job_id in ("web", "db", "etl/dispatch-1"):
        placements = [
            alloc(f"{a}-{job_id}", job_id, deployment_id="d1" if job_id == "web" else "")
            for a in ("a1", "a2", "a3")
        ]
        begin.append(
            c.PlanResults(
                plans=[
                    plan(
                        *placements,
                        job_id=job_id,
                        deployment=deployment() if job_id == "web" else None,
                    )
                ]
            )
        )
    return begin


def retarget(m: Machine, command: Command) -> Command:
    """Point most plans at the current job version, because other plans are rejected."""
    if not isinstance(command, c.PlanResults):
        return command
    result = []
    for next_plan in command.plans:
        assert next_plan.job is not None
        current = m.state.job("default", next_plan.job.job_id)
        if current is not None and next_plan.job.version < 3:
            ref = msgspec.structs.replace(next_plan.job, version=current.version)
            next_plan = msgspec.structs.replace(next_plan, job=ref)
        result.append(next_plan)
    return c.PlanResults(plans=result)


def initial_machine() -> Machine:
    m = Machine()
    for command in _setup_commands():
        m.run(command)
    return m


class CollectedRows:
    """Garbage-collected rows that still count: terminal allocations and child jobs."""

    def __init__(self) -> None:
        self.terminal: Counter[tuple[Any, ...]] = Counter()
        self.children: Counter[tuple[str, int]] = Counter()
        self._state: Snapshot | None = None

    def on_changes(self, changes: ChangeSet, before: Snapshot) -> None:
        for change in changes.changes:
            if change.after is not None:
                continue
            row = change.before
            if change.table == "allocs" and row.client_status in CLIENT_TERMINAL:
                self.terminal[
                    (row.job_id, row.job.create_index, row.task_group, row.client_status)
                ] += 1
            if change.table == "jobs" and row.parent_id:
                parent = before.job("default", row.parent_id)
                if parent is not None:
                    self.children[(parent.id, parent.create_index)] += 1


def recounted(state: Snapshot, owner: Job, forgotten: CollectedRows) -> dict[str, Counter[str]]:
    counts: dict[str, Counter[str]] = {}
    for row in state.allocs_by_job("default", owner.id):
        assert row.job is not None
        if row.job.create_index == owner.create_index:
            counts.setdefault(row.task_group, Counter())[BINS[row.client_status]] += 1
    for (job_id, created, group, status), number in forgotten.terminal.items():
        if (job_id, created) == (owner.id, owner.create_index):
            counts.setdefault(group, Counter())[BINS[status]] += number
    return counts


def check_job(m: Machine, owner: Job, forgotten: CollectedRows) -> None:
    state = m.state
    summary = state.job_summary("default", owner.id)
    assert summary is not None
    assert summary.create_index == owner.create_index
    expected = recounted(state, owner, forgotten)
    groups = summary.summary or {}
    assert {g.name for g in owner.task_groups or []} <= set(groups)
    for name in {*groups, *expected}:
        actual = msgspec.structs.asdict(groups.get(name, TaskGroupSummary()))
        assert actual.pop("queued") >= 0
        assert actual == {key: expected.get(name, Counter())[key] for key in actual}
    children = Counter(child.status for child in state.jobs_by_parent("default", owner.id))
    children["dead"] += forgotten.children[(owner.id, owner.create_index)]
    assert summary.children is not None
    assert msgspec.structs.asdict(summary.children) == {
        k: children[k] for k in ("pending", "running", "dead")
    }
    versions = state.job_versions("default", owner.id)
    assert versions[0].version == owner.version
    assert sum(v.version_tag is None for v in versions) <= 6
    # Never exited, so never committed.
    tx = m.store.transaction(m.index + 1)
    assert job_status(tx, owner) == owner.status


def check(m: Machine, before: Snapshot, forgotten: CollectedRows) -> None:
    state = m.state
    for name, index in before.table_indexes.items():
        assert state.table_indexes[name] in (index, state.index)
        if state.tables.get(name) is not before.tables.get(name):
            assert state.table_indexes[name] == state.index
    for owner in state.jobs():
        check_job(m, owner, forgotten)
    summaries = values(state.tables["job_summaries"])
    assert [(s.namespace, s.job_id) for s in summaries] == [
        (j.namespace, j.id) for j in state.jobs()
    ]
    for row in state.allocs():
        assert row.create_index <= row.alloc_modify_index <= row.modify_index <= state.index
        old = before.alloc(row.id)
        if old is not None and old.client_status in CLIENT_TERMINAL:
            assert row.client_status == old.client_status
    for stored_eval in state.evals():
        assert stored_eval.create_index <= stored_eval.modify_index <= state.index
    blocked = Counter(e.job_id for e in state.evals() if e.status == "blocked")
    assert all(number == 1 for number in blocked.values())
    for one_node in state.nodes():
        assert not (one_node.drain and one_node.scheduling_eligibility == "eligible")
        assert len(one_node.events or []) <= 10
    assert sum(key.state == "active" for key in state.root_keys()) <= 1


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(sequence=SEQUENCES)
def test_derived_state_always_matches_the_rows(
    sequence: list[Command],
) -> None:
    m = initial_machine()
    forgotten = CollectedRows()
    before = m.state
    m.store.subscribe(lambda changes: forgotten.on_changes(changes, before))
    check(m, before, forgotten)
    for command in sequence:
        before = m.state
        m.try_run(retarget(m, command))
        check(m, before, forgotten)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(sequence=SEQUENCES, half=st.integers(0, 40))
def test_same_log_produces_the_same_state_despite_retries_and_restores(
    sequence: list[Command], half: int
) -> None:
    """One server applies the log, one gets each request twice, and one is restored from a snapshot midway."""
    entries = [
        encode_entry(Entry(request_id=f"r{n}", now_ns=START_NS + n * SECOND, command=command))
        for n, command in enumerate([*_setup_commands(), *sequence])
    ]
    first, second = StateMachine(StateStore(SCHEMA)), StateMachine(StateStore(SCHEMA))
    kept: tuple[Snapshot, str] | None = None
    for index, data in enumerate(entries, start=1):
        result = first.apply(index, data)
        assert str(second.apply(index, data)) == str(result)
        assert second.checksum() == first.checksum()
        if index == half:
            kept = (first.store.snapshot(), first.store.checksum())
            chunks = list(first.snapshot()())
            second = StateMachine(StateStore(SCHEMA))
            second.restore(chunks)
            assert second.checksum() == first.checksum()
    if kept is not None:
        unchanged = StateStore(SCHEMA)
        unchanged.replace(kept[0])
        assert unchanged.checksum() == kept[1]
    before = first.store.snapshot()
    for offset, data in enumerate(entries, start=1):
        first.apply(len(entries) + offset, data)
    after = first.store.snapshot()
    assert after.tables == before.tables
    assert after.table_indexes == before.table_indexes


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(sequence=SEQUENCES)
def test_serialization_preserves_job_sharing(
    sequence: list[Command],
) -> None:
    m = initial_machine()
    for command in sequence:
        m.try_run(retarget(m, command))
    state = m.state
    restored = persist.read(persist.write(state), SCHEMA).snapshot
    assert restored.table_indexes == state.table_indexes
    for name, table in state.tables.items():
        assert list(values(restored.tables[name])) == list(values(table))
        assert list(restored.tables[name].keys()) == list(table.keys())
    ids = [a.id for a in state.allocs()]
    for alloc_id in ids:
        for other in ids:
            same_job = _job_of(state, alloc_id) is _job_of(state, other)
            assert (_job_of(restored, alloc_id) is _job_of(restored, other)) == same_job


def _job_of(state: Snapshot, alloc_id: str) -> Job | None:
    alloc = state.alloc(alloc_id)
    assert alloc is not None
    return alloc.job
