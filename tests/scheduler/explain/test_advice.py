"""On generated clusters, following a suggestion places the job, and rebalancing improves its goal and then stops."""

import random
import re
from collections import Counter

import pytest
from msgspec.structs import replace

from nomadpy.models.allocations.allocation import DesiredTransition
from nomadpy.models.cluster.operator import PreemptionConfig
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.what_if import RebalanceRequest, RebalanceResponse
from nomadpy.scheduler.explain.obstacles import explain_job
from nomadpy.scheduler.explain.rebalance import rebalance, transitions_of
from nomadpy.scheduler.placement.node_table import NodeRow
from nomadpy.state.tables import allocs as alloc_writes
from tests.support.scheduler.loaded_clusters import random_cluster, random_job, report_load
from tests.support.scheduler.scheduling_world import (
    World,
    constraint,
    dynamic_ports,
    make_group,
    make_job,
    make_node,
    make_task,
    static_port,
)

SEEDS = 150


def suggestions(world: World, job: Job) -> list[str]:
    world.deploy(job)
    stored = world.snapshot.job("default", job.id)
    (group,) = explain_job(stored, world.snapshot, world.entropy, now_ns=world.now).groups
    return group.suggestions or []


def shrunk(job: Job, limits: dict[str, int]) -> Job:
    """What a user would write: the limits, divided among the tasks in their present proportions."""
    (group,) = job.task_groups
    tasks = group.tasks
    for setting, field in (("cpu", "cpu"), ("memory", "memory_mb")):
        if setting in limits:
            total = sum(getattr(task.resources, field) for task in tasks)
            sizes = [getattr(task.resources, field) * limits[setting] // total for task in tasks]
            tasks = [
                replace(task, resources=replace(task.resources, **{field: size}))
                for task, size in zip(tasks, sizes, strict=True)
            ]
    disk = replace(group.ephemeral_disk, size_mb=limits.get("size", group.ephemeral_disk.size_mb))
    return replace(job, task_groups=[replace(group, tasks=tasks, ephemeral_disk=disk)])


def follow(world: World, job: Job, text: str) -> tuple[str, Job] | None:
    """Do what a suggestion says, and return its kind and the job, or None if it only describes the problem."""
    if limits := re.findall(r"(\w+) <= ([\d,]+)", text):
        return "size", shrunk(job, {name: int(size.replace(",", "")) for name, size in limits})
    if "use a dynamic port" in text:
        group = replace(job.task_groups[0], networks=[dynamic_ports("http")])
        return "port", replace(job, task_groups=[group])
    if "node eligibility -enable" in text:
        for name in text.partition(" could run")[0].split(", "):
            world.change_node(name, scheduling_eligibility="eligible")
        return "eligibility", job
    if "-preempt-service-scheduler" in text:
        world.configure(
            scheduler_algorithm=world.snapshot.scheduler_config().scheduler_algorithm,
            preemption_config=PreemptionConfig(service_scheduler_enabled=True),
        )
        return "preemption", job
    if word := re.search(r'Did you mean "(\w+)"', text):
        return "spelling", replace(job, datacenters=[word[1]])
    return None


def stuck_job(seed: int) -> tuple[World, Job, list[str]]:
    rng = random.Random(seed)
    world = random_cluster(rng)
    for node in list(world.snapshot.nodes()):
        if rng.random() < 0.2:
            world.change_node(node.id, scheduling_eligibility="ineligible")
    datacenter = "dc11" if rng.random() < 0.1 else "dc1"
    job = random_job(rng, "app", scale=rng.choice([1, 3, 6]), priority=70, datacenters=[datacenter])
    return world, job, suggestions(world, job)


def settle(world: World, job: Job) -> None:
    while (plan := world.run(job).plan) is not None:
        stopped = [world.snapshot.alloc(stop.alloc_id) for stop in plan.stops]
        world.report(*stopped, status="complete")
        world.report(*world.live(job))


@pytest.mark.slow
def test_following_a_suggestion_has_the_stated_effect() -> None:
    promises: Counter[str] = Counter()
    for seed in range(SEEDS * 2):
        for position in range(len(stuck_job(seed)[2])):
            world, job, texts = stuck_job(seed)
            text, before = texts[position], len(world.live(job))
            if (followed := follow(world, job, text)) is None:
                continue
            kind, changed = followed
            if changed is not job:
                world.register(changed)
            settle(world, changed)
            placed, count = len(world.live(job)), job.task_groups[0].count
            if "would not place the group" in text:
                assert placed == before, (seed, text)
            elif "only some" in text:
                assert before <= placed < count, (seed, text)
            else:
                assert placed == count, (seed, text)
                promises[kind] += 1
    assert set(promises) == {"size", "port", "eligibility", "preemption", "spelling"}


def test_size_comes_from_a_node_that_lacks_nothing_else() -> None:
    world = World()
    world.add_nodes(make_node("fast", 4000, 1024), make_node("roomy", 1000, 4096))
    job = make_job("app", make_group(tasks=[make_task(cpu=5000, memory=2048)]))
    (text,) = suggestions(world, job)
    assert text.endswith("It would fit with cpu <= 1,000")


@pytest.mark.parametrize(
    ("count", "cpu", "memory", "ending"),
    [
        (4, 5000, 256, "It would fit with cpu <= 2,000"),
        (1, 5000, 9000, "It would fit with cpu <= 4,000 and memory <= 8,192"),
        # Each would get less than the minimum memory of a task.
        (2000, 1, 9000, "the largest, a, has 8,192"),
    ],
)
def test_size_covers_every_allocation_and_resource(count, cpu, memory, ending) -> None:
    world = World()
    world.add_nodes(make_node("a"), make_node("b"))
    group = make_group(count=count, tasks=[make_task(cpu=cpu, memory=memory)], ephemeral_disk=None)
    assert suggestions(world, make_job("app", group))[-1].endswith(ending)


def test_free_capacity_includes_that_of_the_allocation_to_replace() -> None:
    world = World()
    world.add_nodes(make_node("a", memory=1000))
    for name, memory in (("other", 300), ("app", 600)):
        world.deploy(make_job(name, make_group(tasks=[make_task(memory=memory)])))
    (text,) = suggestions(world, make_job("app", make_group(tasks=[make_task(memory=800)])))
    assert text.endswith("a has the most, with 700. It would fit with memory <= 700")


def test_fixes_that_would_place_nothing_are_left_out() -> None:
    world = World()
    world.add_nodes(make_node("a"))
    world.deploy(make_job("other", make_group(networks=[static_port("http", 80)])))
    group = make_group(networks=[static_port("http", 80)])
    job = make_job("app", group, constraints=[constraint("${meta.rack}", "=", "r1")])
    assert not any("dynamic port" in text for text in suggestions(world, job))


# -- rebalancing ----------------------------------------------------------------------------------------


def propose(world: World, **fields) -> RebalanceResponse:
    request = RebalanceRequest(**fields)
    return rebalance(world.snapshot, request, entropy=world.entropy, now_ns=world.now)


def carry_out(world: World, proposal: RebalanceResponse, rng: random.Random) -> None:
    """Evaluate the jobs in any order, as the broker may, and check that each allocation reaches its target."""
    with world.transaction() as tx:
        alloc_writes.transition(tx, transitions_of(proposal.moves))
    job_ids = sorted({move.job_id for move in proposal.moves})
    for job_id in rng.sample(job_ids, len(job_ids)):
        world.run(world.snapshot.job("default", job_id), "alloc-stop")
    for move in proposal.moves:
        old = world.snapshot.alloc(move.alloc_id)
        new = world.snapshot.alloc(old.next_allocation)
        assert (new.node_name, new.desired_description) == (move.to_node, "")
        world.report(old, status="complete")
        world.report(new)
    world.check()


@pytest.mark.slow
@pytest.mark.parametrize("goal", ["", "pack", "spread", "relieve"])
def test_rebalancing_improves_its_goal_and_then_stops(goal: str) -> None:
    moved = 0
    for seed in range(SEEDS):
        rng = random.Random(seed)
        world = random_cluster(rng)
        limits = {"max_moves": rng.choice([1, 10]), "max_per_job": rng.choice([1, 3])}
        for _ in range(50):
            proposal = propose(world, goal=goal, **limits)
            if not proposal.moves:
                break
            carry_out(world, proposal, rng)
            moved += len(proposal.moves)
            after = propose(world, goal=proposal.goal, **limits)
            assert 0 <= proposal.score_before < proposal.score_after <= 1 + 1e-9, seed
            assert after.score_before == pytest.approx(proposal.score_after), seed
            assert after.nodes_used_before == proposal.nodes_used_after, seed
            assert goal != "pack" or proposal.nodes_used_after <= proposal.nodes_used_before, seed
        else:
            pytest.fail(f"seed {seed} still has moves")
    assert moved >= SEEDS / 10


def crowded_node() -> World:
    """Six jobs fill 90% of one node, and two empty nodes have joined."""
    world = World()
    world.add_nodes(make_node("a", 2000, 2000))
    for number in range(6):
        job = make_job(f"j{number}", make_group(tasks=[make_task(cpu=300, memory=300)]))
        world.deploy(job)
        world.report(*world.live(job))
    world.add_nodes(make_node("b", 2000, 2000), make_node("c", 2000, 2000))
    return world


def counts(world: World) -> list[int]:
    snapshot = world.snapshot
    return [NodeRow(node, snapshot.allocs_by_node(node.id)).count for node in snapshot.nodes()]


def test_spreading_fills_empty_nodes_although_the_scheduler_packs() -> None:
    world = crowded_node()
    proposal = propose(world, goal="spread")
    carry_out(world, proposal, random.Random(1))
    assert counts(world) == [2, 2, 2]
    assert proposal.score_after == pytest.approx(1)


def test_overloaded_node_loses_only_as_much_as_it_must() -> None:
    world = crowded_node()
    report_load(world, "a", memory=700)
    proposal = propose(world)
    assert (proposal.goal, proposal.score_after) == ("relieve", pytest.approx(1))
    carry_out(world, proposal, random.Random(1))
    assert counts(world)[0] == 4
    assert "a" not in {move.to_node for move in propose(world).moves}


def test_relief_moves_the_allocation_that_holds_the_scarce_resource() -> None:
    world = World()
    world.add_nodes(make_node("a", 2000, 2000))
    for name, cpu, memory in (("cache", 100, 1000), ("encoder", 1000, 100)):
        job = make_job(name, make_group(tasks=[make_task(cpu=cpu, memory=memory)]))
        world.deploy(job)
        world.report(*world.live(job))
    world.add_nodes(make_node("b", 2000, 2000))
    report_load(world, "a", cpu=1400)
    assert [move.job_id for move in propose(world).moves] == ["encoder"]


def test_node_that_lost_capacity_is_relieved() -> None:
    world = crowded_node()
    world.change_node("a", node_resources=make_node("a", 2000, 1300).node_resources)
    proposal = propose(world)
    assert proposal.goal == "relieve"
    carry_out(world, proposal, random.Random(1))
    assert counts(world)[0] == 4


def test_nearly_full_node_is_relieved() -> None:
    world = crowded_node()
    world.change_node("a", attributes={"unique.pressure": "memory at least 95% full"})
    assert [move.from_node for move in propose(world).moves] == ["a"]


def test_relief_respects_the_setting() -> None:
    world = crowded_node()
    report_load(world, "a", memory=700)
    world.configure(ignore_outside_load=True)
    assert not propose(world, goal="relieve").moves


def test_move_that_the_scheduler_would_not_carry_out_is_not_proposed() -> None:
    world = crowded_node()
    with world.transaction() as tx:
        (alloc,) = tx.allocs_by_job("default", "j0")
        alloc_writes.transition(tx, {alloc.id: DesiredTransition(migrate_disable_placement=True)})
    moves = propose(world, goal="spread").moves
    assert len(moves) == 4
    assert "j0" not in {move.job_id for move in moves}
