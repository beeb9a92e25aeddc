"""A task with `resize = "in-place"` keeps its allocation when only its size changes, and its node has the room."""

import pytest
from msgspec.structs import replace

from nomadpy.jobspec.annotate import IN_PLACE, REPLACE, RESIZE, annotate
from nomadpy.jobspec.diff import diff_jobs
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.nodes.node import FEATURES, FEATURES_ATTRIBUTE, PRESSURE_ATTRIBUTE
from nomadpy.models.nodes.outside_load import OUTSIDE_LOAD_ATTRIBUTE
from nomadpy.models.quotas.quota import QuotaLimit, QuotaResources, QuotaSpec
from nomadpy.scheduler.capacity.fit import usage
from nomadpy.scheduler.explain.obstacles import explain_job
from nomadpy.state import schema
from tests.support.scheduler.scheduling_world import (
    NAMESPACE,
    World,
    make_group,
    make_job,
    make_node,
    make_task,
    rolling,
)

CURRENT = {FEATURES_ATTRIBUTE: FEATURES}


def world_of(*names, attributes=CURRENT):
    world = World()
    world.add_nodes(*(make_node(name, memory=1000, attributes=attributes) for name in names))
    return world


def database(memory_mb=200, *, cpu=500, resize="in-place", task=None, kind="service", **group):
    resources = Resources(cpu=cpu, memory_mb=memory_mb, resize=resize)
    fields = {"driver": "docker", "config": {"image": "db"}, "resources": resources} | (task or {})
    return make_job("db", make_group(tasks=[make_task(**fields)], **group), type=kind)


def update(world, before, after):
    """Deploy both versions. Return how many allocations were kept, the task's notes in the plan, and its warnings."""
    world.deploy(before)
    old = world.live(before)
    world.healthy(*old)
    decision = world.deploy(after)
    world.check()
    kept = {alloc.id for alloc in world.live(after) if alloc.job.version} & {a.id for a in old}
    diff = annotate(diff_jobs(before, after), decision.annotations, decision.resizes.groups)
    return len(kept), diff.task_groups[0].tasks[0].annotations, " ".join(decision.resizes.warnings)


def reserved(world):
    return [(usage(a).cpu, usage(a).memory_mb) for a in world.live(database())]


@pytest.mark.parametrize("kind", ["service", "batch", "system"])
@pytest.mark.parametrize("earlier_setting", ["in-place", None])
def test_a_larger_size_is_applied_in_place(kind, earlier_setting):
    world = world_of("a")
    before, after = database(kind=kind, resize=earlier_setting), database(900, cpu=700, kind=kind)
    assert update(world, before, after) == (1, [RESIZE], "")
    assert reserved(world) == [(700, 900)]


def test_dockers_hard_limit_is_part_of_the_size():
    after = database(task={"config": {"image": "db", "memory_hard_limit": 800}})
    assert update(world_of("a"), database(), after) == (1, [RESIZE], "")


def test_adding_the_setting_replaces_nothing_and_removing_it_does():
    assert update(world_of("a"), database(resize=None), database()) == (1, [IN_PLACE], "")
    assert update(world_of("a"), database(), database(resize=None)) == (0, [REPLACE], "")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"resize": None}, {"resize": None}),
        ({"resize": "replace"}, {"resize": "replace"}),
        ({}, {"task": {"config": {"image": "newer"}}}),
        ({"task": {"driver": "raw_exec"}},) * 2,
        ({"task": {"env": {"HEAP": "${NOMAD_MEMORY_LIMIT}m"}}},) * 2,
        ({}, {"task": {"resources": Resources(cores=1, memory_mb=400, resize="in-place")}}),
        (
            {},
            {"task": {"resources": Resources(memory_mb=400, memory_max_mb=-1, resize="in-place")}},
        ),
    ],
)
def test_other_changes_and_other_tasks_are_replaced(before, after):
    assert update(world_of("a"), database(**before), database(400, **after)) == (0, [REPLACE], "")


def test_allocations_on_one_node_share_its_room_and_the_rest_are_replaced():
    world = world_of("a")
    world.deploy(database(300, count=2))
    world.add_nodes(make_node("b", memory=1000, attributes=CURRENT))
    kept, notes, warning = update(world, database(300, count=2), database(600, count=2))
    assert (kept, notes) == (1, [RESIZE, REPLACE])
    assert "node a does not have enough free memory" in warning
    assert sorted(alloc.node_id for alloc in world.live(database())) == ["a", "b"]


@pytest.mark.parametrize("kind", ["service", "system"])
def test_new_allocations_do_not_take_the_room_of_a_resize(kind):
    world, grown = world_of("a"), database(900, kind=kind)
    after = replace(grown, task_groups=[*grown.task_groups, make_group("other")])
    assert update(world, database(kind=kind), after)[0] == 1
    assert reserved(world) == [(500, 900)]


def test_a_resize_that_fits_nowhere_waits_and_then_happens_in_place():
    world, neighbor = world_of("a"), make_job("neighbor")
    world.deploy(neighbor)
    assert update(world, database(), database(900))[0] == 0
    (waiting,) = world.live(database())
    world.stop(neighbor)
    world.run(neighbor)
    world.run(database())
    assert ([alloc.id for alloc in world.live(database())], reserved(world)) == (
        [waiting.id],
        [(500, 900)],
    )


def test_advice_names_the_size_that_fits_in_place():
    world = world_of("a")
    update(world, database(), database(1200))
    stored = world.snapshot.job(NAMESPACE, "db")
    (group,) = explain_job(stored, world.snapshot, world.entropy, now_ns=world.now).groups
    assert group.suggestions[0].endswith("It would fit with memory <= 1,000")


def test_a_node_under_memory_pressure_has_no_room():
    world = world_of("a")
    world.deploy(database())
    world.change_node("a", attributes=CURRENT | {PRESSURE_ATTRIBUTE: "memory at least 95% full"})
    assert "memory pressure" in update(world, database(), database(400))[2]
    assert reserved(world) == [(500, 200)]


def test_outside_load_gives_a_warning_instead_of_a_restart():
    world = world_of("a", attributes=CURRENT | {OUTSIDE_LOAD_ATTRIBUTE: "memory=700"})
    kept, _, warning = update(world, database(), database(400))
    assert kept == 1
    assert "700 MiB is in use outside the cluster" in warning


def test_a_resize_cannot_exceed_the_quota():
    world = world_of("a")
    limit = QuotaLimit(region="global", region_limit=QuotaResources(memory_mb=300))
    with world.transaction() as tx:
        tx.put(schema.QUOTAS, "small", QuotaSpec(name="small", limits=[limit]))
        tx.put(schema.NAMESPACES, NAMESPACE, Namespace(name=NAMESPACE, quota="small"))
    kept, _, warning = update(world, database(), database(400))
    assert (kept, reserved(world)) == (0, [(500, 200)])
    assert 'quota "small"' in warning


def test_a_resize_needs_no_canaries_even_with_a_lower_count():
    world, canary = world_of("a"), replace(rolling(), canary=1)
    before, after = database(count=2, update=canary), database(400, update=canary)
    assert update(world, before, after) == (1, [RESIZE], "")
    assert reserved(world) == [(500, 400)]


def test_a_finished_batch_job_runs_again_with_its_new_size():
    world = world_of("a")
    world.deploy(database(kind="batch"))
    world.report(*world.live(database()), status="complete")
    world.deploy(database(400, kind="batch"))
    assert reserved(world) == [(500, 400)]


def test_a_smaller_size_is_released_only_when_the_client_has_applied_that_version():
    world = world_of("a")
    assert update(world, database(800), database(300, cpu=100)) == (1, [RESIZE], "")
    (earlier,) = world.live(database())
    world.deploy(database(200, cpu=100))
    world.report(earlier)
    assert reserved(world) == [(500, 800)]
    world.report(*world.live(database()))
    (alloc,) = world.live(database())
    assert reserved(world) == [(100, 200)]
    assert (alloc.resources.memory_mb, alloc.task_resources["task"].memory_mb) == (200, 200)
