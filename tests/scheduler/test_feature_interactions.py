"""Interactions of replacements, ports, distinct constraints and multiple groups in one pass."""

from typing import Any

import msgspec

from nomadpy.models.jobs.job import DisconnectStrategy, Job
from nomadpy.models.jobs.resources import NetworkResource, Port, Resources
from nomadpy.state import schema
from tests.support.scheduler.scheduling_world import (
    SECOND,
    World,
    constraint,
    make_group,
    make_job,
    make_node,
    make_task,
    static_port,
)


def test_replacement_can_reuse_its_distinct_value_on_another_node() -> None:
    world = World()
    world.add_nodes(make_node("small", cpu=600, meta={"rack": "r1"}))
    one_per_rack = [constraint("${meta.rack}", "distinct_property")]
    world.deploy(make_job("web", make_group(constraints=one_per_rack)))
    world.add_nodes(make_node("large", meta={"rack": "r1"}))
    bigger = make_task(resources=Resources(cpu=700, memory_mb=256))
    job = make_job("web", make_group(constraints=one_per_rack, tasks=[bigger]))
    assert world.deploy(job).failed_tg_allocs == {}
    assert [alloc.node_id for alloc in world.live(job)] == ["large"]


def test_distinct_hosts_lets_a_replacement_stay_on_its_host() -> None:
    world = World()
    world.add_nodes(make_node("a"))
    rule = [constraint("", "distinct_hosts")]
    world.deploy(make_job("web", make_group(constraints=rule)))
    job = make_job("web", make_group(constraints=rule), meta={"v": "2"})
    assert world.deploy(job).failed_tg_allocs == {}
    assert len(world.live(job)) == 1


def test_system_job_respects_distinct_property() -> None:
    world = World()
    world.add_nodes(*[make_node(name, meta={"rack": "r1"}) for name in "abc"])
    rule = [constraint("${meta.rack}", "distinct_property", "2")]
    job = make_job("sys", make_group(constraints=rule), type="system")
    decision = world.deploy(job)
    assert len(world.live(job)) == 2
    assert decision.failed_tg_allocs == {}


def test_each_replacement_reuses_its_predecessors_port() -> None:
    world = World()
    world.add_nodes(make_node("a"))
    groups = [make_group(f"g{port}", networks=[static_port("p", port)]) for port in (80, 81, 82)]
    world.deploy(make_job("web", *groups))
    job = make_job("web", *groups, meta={"v": "2"})
    assert world.deploy(job).failed_tg_allocs == {}
    world.check()


def test_allocation_that_cannot_be_replaced_keeps_its_capacity() -> None:
    world = World()
    world.add_nodes(make_node("a", cpu=500))
    world.deploy(make_job("web", make_group("one")))
    bigger = make_task(resources=Resources(cpu=501, memory_mb=256))
    job = make_job("web", make_group("one", tasks=[bigger]), make_group("two"))
    decision = world.deploy(job)
    assert decision.queued == {"one": 1, "two": 1}
    assert world.names(job) == ["web.one[0]"]
    world.check()


def test_ports_of_a_node_that_was_skipped_stay_free() -> None:
    """The first group reserves port 80, then fails on 90. Port 80 must be free for the second."""
    world = World()
    world.add_nodes(make_node("a"))
    world.deploy(make_job("holder", make_group(networks=[static_port("p", 90)])))
    legacy = NetworkResource(reserved_ports=[Port(label="q", value=90)])
    task = make_task(resources=Resources(cpu=100, memory_mb=100, networks=[legacy]))
    job = make_job(
        "web",
        make_group("one", tasks=[task], networks=[static_port("p", 80)]),
        make_group("two", networks=[static_port("p", 80)]),
    )
    assert world.deploy(job).queued == {"one": 1, "two": 0}
    assert world.names(job) == ["web.two[0]"]


def disconnected(count: int) -> tuple[World, Job, Any]:
    """A job whose allocation [0] sits on a node that cannot be reached, and has been replaced."""
    world = World()
    world.add_nodes(*[make_node(name) for name in "abc"])
    job = make_job(
        "web", make_group(count=count, disconnect=DisconnectStrategy(lost_after=60 * SECOND))
    )
    world.deploy(job)
    world.report(*world.live(job))
    original = world.live(job)[0]
    world.change_node(original.node_id, status="disconnected")
    world.run(job, "node-update")
    return world, job, original


def test_replaced_allocation_is_not_replaced_again_when_lost() -> None:
    world, job, original = disconnected(count=2)
    world.report(next(a for a in world.live(job) if a.name == "web.group[1]"), status="complete")
    world.change_node(original.node_id, status="down")
    world.run(job, "node-update")
    assert world.names(job) == ["web.group[0]", "web.group[1]"]


def test_replaced_allocation_is_not_replaced_again_when_failed() -> None:
    world, job, original = disconnected(count=1)
    world.change_node(original.node_id, status="ready")
    world.report(original, status="failed")
    decision = world.run(job, "reconnect")
    assert decision.plan is None
    assert decision.created == []


def test_a_second_system_allocation_on_a_node_is_stopped() -> None:
    world = World()
    world.add_nodes(make_node("a"))
    job = make_job("sys", type="system")
    world.deploy(job)
    (first,) = world.live(job)
    with world.transaction() as tx:
        twin = msgspec.structs.replace(first, id=world.entropy.uuid(), create_index=tx.index)
        tx.put(schema.ALLOCS, twin.id, twin)
    world.run(job)
    assert [alloc.id for alloc in world.live(job)] == [twin.id]


def test_a_stop_in_the_same_pass_frees_its_capacity() -> None:
    world = World()
    world.add_nodes(make_node("a", cpu=500))
    world.deploy(make_job("web", make_group("old")))
    job = make_job("web", make_group("new"))
    assert world.deploy(job).failed_tg_allocs == {}
    assert world.names(job) == ["web.new[0]"]


def test_new_distinct_constraint_moves_only_violators() -> None:
    for rule in (constraint("", "distinct_hosts"), constraint("${meta.rack}", "distinct_property")):
        world = World()
        world.add_nodes(make_node("a", meta={"rack": "r1"}))
        world.deploy(make_job("web", make_group(count=2)))
        job = make_job("web", make_group(count=2), constraints=[rule])
        before = {alloc.id for alloc in world.live(job)}
        assert list(world.deploy(job).failed_tg_allocs) == ["group"]
        assert {alloc.id for alloc in world.live(job)} == before
        world.add_nodes(make_node("b", meta={"rack": "r2"}))
        world.run(job)
        placements = sorted((alloc.node_id, alloc.id in before) for alloc in world.live(job))
        assert placements == [("a", True), ("b", False)]


def test_system_job_respects_a_new_distinct_property() -> None:
    world = World()
    world.add_nodes(*[make_node(name, meta={"rack": "r1"}) for name in "abc"])
    world.deploy(make_job("sys", make_group(), type="system"))
    rule = [constraint("${meta.rack}", "distinct_property", "2")]
    job = make_job("sys", make_group(constraints=rule), type="system")
    world.deploy(job)
    world.run(job)
    assert len(world.live(job)) == 2
