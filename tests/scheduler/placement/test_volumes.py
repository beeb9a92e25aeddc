"""Scheduling dynamic host volumes: access modes, per-allocation volumes and sticky volumes."""

from typing import Any

import msgspec
import pytest
from hypothesis import event, given, settings
from hypothesis import strategies as st

from nomadpy.models.jobs.job import EphemeralDisk, Job, VolumeRequest
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeCapability
from nomadpy.models.nodes.node import (
    REBOOT_DRAIN_KEY,
    DrainMetadata,
    HostVolumeInfo,
    Node,
    NodeEvent,
)
from nomadpy.models.nodes.volume_backup import VolumeOperation
from nomadpy.models.scheduling.explanation import GroupExplanation
from nomadpy.models.scheduling.what_if import RebalanceRequest
from nomadpy.scheduler.explain.obstacles import explain_job
from nomadpy.scheduler.explain.rebalance import rebalance
from nomadpy.server.workloads.scheduling.plan_applier import check_plan
from nomadpy.state.tables import host_volumes, plan_results
from tests.support.scheduler.scheduling_world import (
    NAMESPACE,
    SECOND,
    World,
    constraint,
    make_group,
    make_job,
    make_node,
    rolling,
)

ALL = (
    "single-node-reader-only",
    "single-node-writer",
    "single-node-single-writer",
    "single-node-multi-writer",
)


def volume(
    node: str, name: str = "data", *, modes: tuple[str, ...] = ALL, **kwargs: Any
) -> HostVolume:
    capabilities = [
        HostVolumeCapability(attachment_mode="file-system", access_mode=mode) for mode in modes
    ]
    fields: dict[str, Any] = {"namespace": NAMESPACE, "state": "ready"}
    return HostVolume(
        **{
            **fields,
            "id": f"{node}-{name}",
            "name": name,
            "node_id": node,
            "requested_capabilities": capabilities,
            **kwargs,
        }
    )


def holder(name: str, *volumes: str, **fields: Any) -> Node:
    """Return a node that reports these volumes."""
    infos = {
        volume: HostVolumeInfo(name=volume, path="/v", id=f"{name}-{volume}") for volume in volumes
    }
    return make_node(name, host_volumes=infos, **fields)


def user(name: str = "db", count: int = 1, **kwargs: Any) -> Job:
    group = {k: kwargs.pop(k) for k in ("update", "ephemeral_disk") if k in kwargs}
    request = VolumeRequest(**{"name": "v", "type": "host", "source": "data", **kwargs})
    return make_job(name, make_group(count=count, volumes={"v": request}, **group))


def world_of(*nodes: str, **kwargs: Any) -> World:
    """Return a cluster that supports claims, with a `data` volume on each node."""
    world = World()
    world.claim_volumes()
    world.add_nodes(*(holder(node, "data") for node in nodes))
    world.add_volumes(*(volume(node, **kwargs) for node in nodes))
    return world


def homes(world: World, job: Job) -> list[str]:
    return sorted(alloc.node_id for alloc in world.live(job))


def waits(world: World, job: Job) -> dict[str, int]:
    """Why the job is not placed."""
    world.run(job)
    assert not world.live(job)
    evaluations = world.snapshot.evals_by_job(NAMESPACE, job.id)
    (blocked,) = [evaluation for evaluation in evaluations if evaluation.status == "blocked"]
    (metric,) = (blocked.failed_tg_allocs or {}).values()
    return dict(metric.constraint_filtered or {})


def explained(world: World, job: Job) -> GroupExplanation:
    groups = explain_job(job, world.snapshot, world.entropy).groups
    assert groups
    return groups[0]


def test_missing_volume_suggests_similar_names() -> None:
    world = World()
    world.add_nodes(holder("n1", "data1"), holder("n2", "data1", "logs"))
    world.add_volumes(volume("n1", "data1"))
    job = world.register(user())
    assert waits(world, job) == {"missing compatible host volumes": 2}
    (suggestion,) = explained(world, job).suggestions or []
    assert suggestion == (
        'no node has host volume "data"; available: data1 (n1, n2), logs (n2). Did you mean "data1"?'
    )


@pytest.mark.parametrize(
    ("meta", "cause"), [({}, "not eligible"), ({REBOOT_DRAIN_KEY: "true"}, "rebooting")]
)
def test_an_update_on_a_drained_node_does_not_blame_its_own_allocation(meta, cause):
    world = world_of("n1")
    world.deploy(user(access_mode=ALL[2]))
    world.change_node(
        "n1",
        scheduling_eligibility="ineligible",
        last_drain=DrainMetadata(status="complete", meta=meta),
        events=[NodeEvent(subsystem="Drain")],
    )
    update = world.register(user(access_mode=ALL[2], ephemeral_disk=EphemeralDisk(size_mb=400)))
    world.run(update)
    (suggestion,) = explained(world, update).suggestions
    assert suggestion.startswith(f"n1 could run the group but is {cause};")


def test_a_rebooting_node_that_is_down_is_the_nearest_match_for_its_volume():
    world = world_of("n1", state="unavailable")
    world.add_nodes(holder("n0"))
    drain = DrainMetadata(status="complete", meta={REBOOT_DRAIN_KEY: "true"})
    world.change_node(
        "n1",
        status="down",
        scheduling_eligibility="ineligible",
        last_drain=drain,
        events=[NodeEvent(subsystem="Drain")],
    )
    nearest = explained(world, world.register(user())).nearest
    assert [obstacle.has for obstacle in nearest.obstacles] == ["rebooting"]


# -- access modes ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("invalid", "requested", "message"),
    [
        ({"state": "pending"}, {}, 'its volume "data" is pending'),
        ({"state": "unavailable"}, {}, 'its volume "data" is unavailable'),
        (
            {
                "state": "unavailable",
                "operation": VolumeOperation(id="o", kind="move", step="stop"),
            },
            {},
            "is unavailable until its move operation finishes",
        ),
        (
            {"modes": ("single-node-single-writer",)},
            {},
            "does not support single-node-writer file-system; it supports single-node-single-writer file-system",
        ),
        (
            {"modes": ("single-node-writer",)},
            {"read_only": True},
            "does not support single-node-reader-only",
        ),
        (
            {},
            {"attachment_mode": "block-device"},
            "does not support single-node-writer block-device",
        ),
        ({}, {"access_mode": "single-node-reader-only"}, "is requested as writable"),
    ],
)
def test_unready_or_incompatible_volume_is_infeasible(
    invalid: dict[str, Any], requested: dict[str, Any], message: str
) -> None:
    world = world_of("n1", **invalid)
    job = world.register(user(**requested))
    assert waits(world, job) == {"missing compatible host volumes": 1}
    explanation = explained(world, job)
    (verdict,) = explanation.nodes or []
    (obstacle,) = verdict.obstacles or []
    assert obstacle.kind == "host volume"
    assert message in obstacle.text
    assert any(message in suggestion for suggestion in explanation.suggestions or [])


def test_volume_missing_from_the_state_is_infeasible() -> None:
    world = World()
    world.add_nodes(holder("n1", "data"))
    job = world.register(user())
    assert waits(world, job) == {"missing compatible host volumes": 1}
    (verdict,) = explained(world, job).nodes or []
    assert 'not in namespace "default"' in (verdict.obstacles or [])[0].text


@pytest.mark.parametrize(
    ("first", "second", "both"),
    [
        ({}, {}, True),
        ({"access_mode": ALL[3]}, {"access_mode": ALL[3]}, True),
        ({"access_mode": ALL[2]}, {"access_mode": ALL[2]}, False),
        ({"access_mode": ALL[2]}, {}, False),
        ({}, {"access_mode": ALL[2]}, False),
        ({"access_mode": ALL[2]}, {"read_only": True}, True),
        ({"read_only": True}, {"access_mode": ALL[2]}, True),
    ],
)
def test_single_writer_is_exclusive(
    first: dict[str, Any], second: dict[str, Any], both: bool
) -> None:
    world = world_of("n1")
    first_job, other = user("one", **first), user("other", **second)
    world.deploy(first_job)
    world.deploy(other)
    assert homes(world, first_job) == ["n1"]
    assert homes(world, other) == (["n1"] if both else [])
    if not both:
        (verdict,) = explained(world, other).nodes or []
        assert "is in use for writing by allocation" in (verdict.obstacles or [])[0].text
        # When the first has exited, the volume is free.
        (writer,) = world.live(first_job)
        world.stop(first_job)
        world.run(first_job)
        world.run(other)
        assert homes(world, other) == []
        world.report(writer, status="complete")
        world.run(other)
        assert homes(world, other) == ["n1"]


def test_each_single_writer_gets_its_own_volume_or_waits() -> None:
    world = world_of("n1", "n2")
    job = user(count=3, access_mode="single-node-single-writer")
    world.deploy(job)
    assert homes(world, job) == ["n1", "n2"]


def test_replaced_allocation_does_not_block_its_replacement() -> None:
    world = world_of("n1")
    job = user(access_mode="single-node-single-writer", update=rolling())
    world.deploy(job)
    (before,) = world.live(job)
    group = (job.task_groups or [])[0]
    changed = msgspec.structs.replace(group, meta={"version": "2"})
    world.deploy(msgspec.structs.replace(job, task_groups=[changed]))
    (after,) = world.live(job)
    assert (after.previous_allocation, after.node_id) == (before.id, "n1")


def test_concurrent_plans_cannot_share_a_single_writer_volume() -> None:
    world = world_of("n1")
    first_job, other = (
        user(name, access_mode="single-node-single-writer") for name in ("one", "other")
    )
    for job in (first_job, other):
        world.register(job)
    decisions = [world.decide(world.evaluation(job)) for job in (first_job, other)]
    world.apply(decisions[0])
    late = decisions[1].plan
    assert late is not None
    committed, rejected = check_plan(world.snapshot, late)
    assert (committed.placements, rejected) == ([], ["n1"])


def test_plan_for_a_deleted_volume_is_rejected() -> None:
    world = world_of("n1")
    job = world.register(user())
    plan = world.decide(world.evaluation(job)).plan
    assert plan is not None
    assert check_plan(world.snapshot, plan)[1] == []
    world.add_volumes(volume("n1", state="unavailable"))
    assert check_plan(world.snapshot, plan)[1] == ["n1"]


def test_a_static_volume_needs_no_record_and_has_no_claims() -> None:
    world = World()
    world.claim_volumes()
    world.add_nodes(make_node("n1", host_volumes={"data": HostVolumeInfo(name="data", path="/d")}))
    job = user(count=2, sticky=True, access_mode="single-node-single-writer")
    world.deploy(job)
    assert homes(world, job) == ["n1", "n1"]
    assert list(world.snapshot.volume_claims()) == []


def test_a_system_job_runs_where_the_volume_is() -> None:
    world = world_of("n1", "n3")
    world.add_nodes(make_node("n2"))
    job = msgspec.structs.replace(user(sticky=True), type="system")
    world.deploy(job)
    assert homes(world, job) == ["n1", "n3"]


# -- per_alloc -------------------------------------------------------------------------------------


def test_per_alloc_matches_allocation_and_volume_indexes() -> None:
    world = World()
    nodes = {"n1": ["data[1]"], "n2": ["data[0]", "data[3]"], "n3": ["data"]}
    world.add_nodes(*(holder(node, *names) for node, names in nodes.items()))
    world.add_volumes(*(volume(node, name) for node, names in nodes.items() for name in names))
    job = user(count=4, per_alloc=True, update=rolling(4))
    world.deploy(job)
    placed = {alloc.name: alloc.node_id for alloc in world.live(job)}
    assert placed == {"db.group[0]": "n2", "db.group[1]": "n1", "db.group[3]": "n2"}
    explanation = explained(world, job)
    assert any(
        'no node has host volume "data[2]"' in suggestion
        for suggestion in explanation.suggestions or []
    )
    # The waiting allocation finds a volume that is created later.
    world.add_nodes(holder("n4", "data[2]"))
    world.add_volumes(volume("n4", "data[2]"))
    world.run(job)
    assert {a.name: a.node_id for a in world.live(job)}["db.group[2]"] == "n4"


def test_in_place_update_checks_the_volume_for_its_index() -> None:
    world = World()
    world.add_nodes(holder("n1", "data[0]"), holder("n2", "data[1]"))
    world.add_volumes(volume("n1", "data[0]"), volume("n2", "data[1]"))
    job = user(count=2, per_alloc=True)
    world.deploy(job)
    before = {alloc.id for alloc in world.live(job)}
    world.deploy(msgspec.structs.replace(job, priority=60))
    assert {alloc.id for alloc in world.live(job)} == before


# -- sticky ---------------------------------------------------------------------------------------------------


def test_replacement_follows_its_volume_even_after_failing_there() -> None:
    world = world_of("n1", "n2", "n3")
    job = user(sticky=True)
    world.deploy(job)
    (home,) = homes(world, job)
    for _ in range(4):
        world.report(*world.live(job), status="failed")
        world.now += 4000 * SECOND
        world.run(job, "alloc-failure")
        assert homes(world, job) == [home]
    (claim,) = world.snapshot.volume_claims()
    (alloc,) = world.live(job)
    assert (claim.alloc_id, claim.volume_id) == (alloc.id, f"{home}-data")


def test_replacement_waits_while_the_volumes_node_is_unavailable() -> None:
    world = world_of("n1", "n2")
    job = user(sticky=True)
    world.deploy(job)
    (home,) = homes(world, job)
    world.change_node(home, status="down")
    decision = world.run(job, "node-update")
    assert homes(world, job) == []
    explanation = explained(world, job)
    (claim,) = world.snapshot.volume_claims()
    assert any(
        f'the group has claimed volume "data" on node {home}' in suggestion
        and claim.id in suggestion
        for suggestion in explanation.suggestions or []
    ), explanation.suggestions
    assert decision.queued == {"group": 1}
    world.change_node(home, status="ready")
    world.run(job, "node-update")
    assert homes(world, job) == [home]


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_member_whose_volume_was_deleted_waits_for_a_new_one(is_stopped: bool) -> None:
    world = world_of("n1", "n2")
    job = user(count=2, sticky=True)
    world.deploy(job)
    first, second = sorted(world.live(job), key=lambda alloc: alloc.name)
    world.change_node(first.node_id, status="down")
    world.run(job, "node-update")
    if is_stopped:
        world.stop(job)
        world.run(job)
        world.report(second, status="complete")
    with world.transaction() as tx:
        host_volumes.delete(tx, NAMESPACE, [f"{first.node_id}-data"])
    world.deploy(job)
    assert {alloc.name: alloc.node_id for alloc in world.live(job)} == {second.name: second.node_id}
    world.add_nodes(holder("n3", "data"))
    world.add_volumes(volume("n3"))
    world.run(job, "node-update")
    assert homes(world, job) == [second.node_id, "n3"]


def test_members_share_a_sticky_volume_if_they_request_multiple_writers() -> None:
    world = world_of("n1")
    job = user(count=2, sticky=True, access_mode="single-node-multi-writer")
    world.deploy(job)
    assert homes(world, job) == ["n1", "n1"]


def test_first_placements_prefer_unclaimed_volumes() -> None:
    world = world_of("n1", "n2", "n3")
    job = user(count=3, sticky=True)
    world.deploy(job)
    assert homes(world, job) == ["n1", "n2", "n3"]
    # With none left, the access mode allows a claimed volume.
    other = user("other", sticky=True)
    world.deploy(other)
    assert len(homes(world, other)) == 1


def test_scaling_up_claims_more_volumes_and_reuses_released_ones() -> None:
    world = world_of("n1", "n2", "n3")
    job = user(count=2, sticky=True)
    world.deploy(job)
    first = homes(world, job)
    grown = user(count=3, sticky=True)
    world.deploy(grown)
    assert homes(world, job) == ["n1", "n2", "n3"]
    world.deploy(user(count=1, sticky=True))
    world.deploy(grown)
    assert homes(world, job) == ["n1", "n2", "n3"]
    assert len(first) == 2


def test_stopped_job_keeps_its_volume_but_a_purged_job_starts_over() -> None:
    world = world_of("n1", "n2")
    job = user(sticky=True)
    world.deploy(job)
    (home,) = homes(world, job)
    other = "n2" if home == "n1" else "n1"
    world.stop(job)
    world.run(job)
    # The other node now scores higher.
    world.deploy(
        make_job(
            "filler",
            make_group(count=1, constraints=[constraint("${node.unique.name}", "=", other)]),
        )
    )
    world.deploy(job)
    assert homes(world, job) == [home]
    world.stop(job, purge=True)
    world.run(job)
    world.deploy(job)
    assert homes(world, job) == [other]


def test_rebalancing_does_not_move_volume_writers() -> None:
    world = World()
    nodes = [holder(name, "data", cpu=2000) for name in ("n1", "n2")]
    world.add_nodes(*nodes)
    world.add_volumes(volume("n1"), volume("n2"))
    world.configure(scheduler_algorithm="spread")
    request = RebalanceRequest(max_moves=5, goal="pack")
    # Readers and allocations without volumes would move.
    for job, moves in ((user(), 0), (user("reader", read_only=True), 1)):
        world.configure(scheduler_algorithm="spread")
        world.deploy(make_job("filler", make_group(count=1)))
        world.deploy(job)
        world.report(*world.live(job))
        assert len({alloc.node_id for alloc in world.snapshot.allocs()}) == 2
        world.configure(scheduler_algorithm="binpack")
        job_request = msgspec.structs.replace(request, job_id=job.id)
        assert (
            len(
                rebalance(
                    world.snapshot, job_request, entropy=world.entropy, now_ns=world.now
                ).moves
            )
            == moves
        )
        world.stop(job)
        world.run(job)


@pytest.mark.slow
@settings(max_examples=120, deadline=None)
@given(
    held=st.lists(st.sampled_from(["data", "both", "none"]), min_size=1, max_size=5),
    count=st.integers(1, 3),
    disk=st.booleans(),
    steps=st.lists(
        st.tuples(
            st.sampled_from(["fail", "down", "up", "update", "scale", "stop", "drain"]),
            st.integers(0, 9),
        ),
        max_size=10,
    ),
)
def test_replacement_is_placed_only_on_its_predecessors_volume(
    held: list[str], count: int, disk: bool, steps: list[tuple[str, int]]
) -> None:
    world = World()
    world.claim_volumes()
    names = {f"n{n}": ["data"] if kind == "data" else [] for n, kind in enumerate(held)}
    names = {
        n: names[n] or (["data", "logs"] if held[i] == "both" else []) for i, n in enumerate(names)
    }
    world.add_nodes(*(holder(node, *volumes) for node, volumes in names.items()))
    world.add_volumes(*(volume(node, name) for node, volumes in names.items() for name in volumes))

    def volume_job(count: int, version: int) -> Job:
        job = user(count=count, sticky=True, ephemeral_disk=EphemeralDisk(size_mb=300, sticky=disk))
        (group,) = job.task_groups or []
        changed = msgspec.structs.replace(group, meta={"version": str(version)})
        return msgspec.structs.replace(job, task_groups=[changed])

    version = 0
    job = volume_job(count, version)
    world.register(job)

    def decide() -> None:
        before = {claim.alloc_id: claim.volume_id for claim in world.snapshot.volume_claims()}
        known = {alloc.id for alloc in world.snapshot.allocs()}
        world.run(job)
        world.check()
        held_by = [claim.volume_id for claim in world.snapshot.volume_claims()]
        assert len(held_by) == len(set(held_by))
        for alloc in world.allocs(job):
            if alloc.id in known or not alloc.previous_allocation:
                continue
            volume_id = before.get(alloc.previous_allocation)
            if volume_id is not None:
                event("it came after a holder")
                assert volume_id == f"{alloc.node_id}-data"
                assert any(
                    claim.volume_id == volume_id and claim.alloc_id == alloc.id
                    for claim in world.snapshot.volume_claims()
                )

    decide()
    for kind, pick in steps:
        node = f"n{pick % len(held)}"
        live = world.live(job)
        if kind == "fail" and live:
            world.report(live[pick % len(live)], status="failed")
            world.now += 4000 * SECOND
        elif kind in ("down", "up"):
            world.change_node(node, status="ready" if kind == "up" else "down")
        elif kind == "drain" and live:
            world.transition([live[pick % len(live)]], migrate=True)
        elif kind == "stop":
            world.stop(job)
            world.run(job)
            world.register(job)
        elif kind in ("update", "scale"):
            version += kind == "update"
            job = volume_job(pick % 3 + 1 if kind == "scale" else count, version)
            world.register(job)
        decide()
    for alloc in world.live(job):
        assert "data" in names[alloc.node_id]


@settings(max_examples=60, deadline=None)
@given(
    nodes=st.integers(1, 3),
    volume_specs=st.lists(
        st.tuples(st.sampled_from(ALL[1:]), st.booleans(), st.integers(1, 3)),
        min_size=2,
        max_size=5,
    ),
)
def test_concurrent_plans_never_violate_single_writer_access(
    nodes: int, volume_specs: list[tuple[str, bool, int]]
) -> None:
    world = world_of(*(f"n{number}" for number in range(nodes)))
    jobs = [
        world.register(user(f"job{number}", count=count, access_mode=mode, sticky=held))
        for number, (mode, held, count) in enumerate(volume_specs)
    ]
    plans = [world.decide(world.evaluation(job)).plan for job in jobs]
    for plan in plans:
        if plan is not None:
            committed, rejected = check_plan(world.snapshot, plan)
            event("a late plan is refused in part" if rejected else "a plan holds")
            with world.transaction() as tx:
                assert plan_results.upsert(tx, [committed]) == [""]
    for number in range(nodes):
        modes = [
            request.access_mode
            for alloc in world.snapshot.allocs_by_node(f"n{number}")
            if alloc.job is not None
            for group in alloc.job.task_groups or []
            for request in (group.volumes or {}).values()
        ]
        assert len(modes) < 2 or "single-node-single-writer" not in modes
