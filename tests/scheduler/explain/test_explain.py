"""Placement explanations: each obstacle with the node's value, the closest match, and a suggested fix."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import RequestedDevice, Resources
from nomadpy.models.nodes.node import NodeDevice, NodeDeviceResource, NodePool
from nomadpy.models.scheduling.explanation import GroupExplanation, JobExplanation
from nomadpy.scheduler.explain.obstacles import explain_job
from nomadpy.scheduler.explain.suggestions import in_namespace
from nomadpy.state.tables import nodes
from tests.support.scheduler.preemption_world import NONE, make_world, sized
from tests.support.scheduler.scheduling_world import (
    World,
    constraint,
    make_group,
    make_job,
    make_node,
    make_task,
    static_port,
)


def explain(world: World, job: Job, **options) -> JobExplanation:
    return explain_job(
        world.snapshot.job("default", job.id), world.snapshot, world.entropy, **options
    )


def explain_group(world: World, job: Job) -> GroupExplanation:
    (group,) = explain(world, job).groups
    return group


def make_cluster(**fields) -> World:
    world = World()
    world.add_nodes(*(make_node(f"n{number}", **fields) for number in range(3)))
    with world.transaction() as tx:
        nodes.upsert_pools(tx, [NodePool(name="gpus")])
    return world


def unplaced(world: World, job: Job) -> GroupExplanation:
    world.deploy(job)
    return explain_group(world, job)


def test_proposed_change_needs_capacity_for_its_replacements() -> None:
    world = make_cluster()
    world.deploy(make_job("web", make_group(count=2, tasks=[make_task(memory=64)])))
    large = make_job("web", make_group(count=2, tasks=[make_task(memory=9_999_999)]))
    world.register(large)
    (group,) = explain(world, large, trial=True).groups
    assert group.missing == 2
    assert "9,999,999 MiB exceeds the capacity of every node" in (group.suggestions or [""])[0]
    grown = make_job("web", make_group(count=3, tasks=[make_task(memory=64)]))
    world.register(grown)
    (group,) = explain(world, grown, trial=True).groups
    assert group.missing == 1


def test_misspelled_driver_lists_the_available_ones() -> None:
    job = make_job("web", make_group(tasks=[make_task(driver="dokcer")]))
    explanation = unplaced(make_cluster(), job)
    assert explanation.suggestions == [
        'no node has driver "dokcer"; available: docker, raw_exec. Did you mean "docker"?'
    ]
    assert (
        explanation.summary == "1 of 1 cannot be placed: none of the 3 nodes meets the requirements"
    )
    assert explanation.tally == {"driver": 3}
    assert explanation.nearest.obstacles[0].text == 'it does not have the "dokcer" driver'


def test_missing_unhealthy_and_busy_devices_are_distinguished() -> None:
    world = World()
    unhealthy = NodeDeviceResource(
        vendor="nvidia",
        type="gpu",
        name="T4",
        instances=[NodeDevice(id="a", healthy=True), NodeDevice(id="b")],
    )
    node = make_node("some")
    assert node.node_resources is not None
    resources = msgspec.structs.replace(node.node_resources, devices=[unhealthy])
    world.add_nodes(make_node("none"), msgspec.structs.replace(node, node_resources=resources))

    def device_job(name: str, count: int) -> Job:
        requests = [RequestedDevice(name="gpu", count=count)]
        task = make_task(resources=Resources(cpu=1, memory_mb=1, devices=requests))
        return make_job(name, make_group(tasks=[task]))

    def obstacles_by_node(job: Job) -> dict[str, list[str]]:
        explanation = unplaced(world, job)
        return {node.node_name: [o.text for o in node.obstacles] for node in explanation.nodes}

    reason = "devices: needs 2 gpu, but the node has none"
    assert obstacles_by_node(device_job("two", 2)) == {
        "none": [reason],
        "some": ["devices: needs 2 gpu; healthy on this node: 1 of 2 nvidia/gpu/T4"],
    }
    world.deploy(device_job("one", 1))
    assert obstacles_by_node(device_job("late", 1)) == {
        "none": ["devices: needs 1 gpu, but the node has none"],
        "some": ["the requested devices are in use"],
    }


def test_all_obstacles_of_a_node_are_reported() -> None:
    world = make_cluster()
    job = make_job(
        "web",
        make_group(tasks=[make_task(cpu=99_999, memory=99_999, driver="java")]),
        constraints=[
            constraint("${attr.kernel.name}", "=", "plan9"),
            constraint("${meta.rack}", "=", "r1"),
        ],
        datacenters=["dc9"],
    )
    explanation = unplaced(world, job)
    kinds = [obstacle.kind for obstacle in explanation.nodes[0].obstacles]
    assert kinds == ["datacenter", "driver", "constraint", "constraint", "cpu", "memory"]
    assert explanation.nodes[0].obstacles[2].text == (
        'constraint ${attr.kernel.name} = plan9: the node\'s value is "linux"'
    )
    assert (
        explanation.nodes[0].obstacles[3].text
        == "constraint ${meta.rack} = r1: the node's value is not set"
    )


def test_unmatched_value_lists_the_available_ones() -> None:
    job = make_job(
        "web", make_group(), constraints=[constraint("${attr.kernel.name}", "=", "linx")]
    )
    (text,) = unplaced(make_cluster(), job).suggestions
    assert text == (
        'no node meets constraint ${attr.kernel.name} = linx; nodes have: "linux" (3 nodes).'
        ' Did you mean "linux"?'
    )


def test_unknown_attribute_suggests_the_closest_name() -> None:
    job = make_job(
        "web", make_group(), constraints=[constraint("${attr.kernel.nam}", "=", "linux")]
    )
    (text,) = unplaced(make_cluster(), job).suggestions
    assert text.startswith("no node has ${attr.kernel.nam}, which is used in constraint")
    assert text.endswith('Did you mean "attr.kernel.name"?')


@pytest.mark.parametrize(
    ("fields", "start"),
    [
        ({"node_pool": "gpus"}, 'no node is in node pool "gpus"; available: default.'),
        ({"datacenters": ["dc2"]}, "no node is in datacenter dc2; available: dc1. Did you mean"),
    ],
)
def test_pools_and_datacenters_without_nodes_are_reported(fields: dict, start: str) -> None:
    explanation = unplaced(make_cluster(), make_job("web", make_group(), **fields))
    assert explanation.suggestions[0].startswith(start)


def test_oversized_request_reports_the_size_that_would_fit() -> None:
    world = make_cluster()
    world.deploy(sized("other", 50, 1000))
    job = make_job("web", make_group(tasks=[make_task(cpu=9_999_999)]))
    (text,) = unplaced(world, job).suggestions
    assert text == (
        "cpu 9,999,999 MHz exceeds the capacity of every node: the largest, n0, has 4,000. "
        "It would fit with cpu <= 4,000"
    )


def test_exhausted_resource_reports_the_node_with_the_most_free() -> None:
    world = make_cluster()
    world.deploy(sized("other", 50, 2500, count=3))
    job = make_job("web", make_group(tasks=[make_task(cpu=2000)]))
    explanation = unplaced(world, job)
    assert explanation.suggestions == [
        "no node has 2,000 MHz of cpu free: n2 has the most, with 1,500. It would fit with cpu <= 1,500"
    ]
    assert (
        explanation.nearest.obstacles[0].text
        == "cpu: needs 2,000 MHz, but only 1,500 of 4,000 is free"
    )


def test_a_port_that_is_taken_everywhere_is_reported() -> None:
    world = make_cluster()
    world.deploy(make_job("other", make_group(count=3, networks=[static_port("http", 80)])))
    job = make_job("web", make_group(networks=[static_port("http", 80)]))
    explanation = unplaced(world, job)
    assert explanation.suggestions[0].startswith("port 80 is in use on every node")
    assert explanation.nearest.obstacles[0].text == "port 80 is in use"


def test_ineligible_nodes_are_reported_with_the_command_to_enable_them() -> None:
    world = make_cluster()
    for name in ("n0", "n1"):
        world.change_node(name, scheduling_eligibility="ineligible")
    world.change_node("n2", status="down")
    explanation = unplaced(world, make_job("web", make_group()))
    assert explanation.suggestions == [
        "n2 could run the group but is down",
        "n0, n1 could run the group but are not eligible; to enable scheduling: nomadpy node eligibility -enable NODE",
    ]


def test_disabled_preemption_is_reported_if_it_would_help() -> None:
    world = make_world("n1", allowed=NONE)
    world.deploy(sized("low", 10, 3500))
    explanation = unplaced(world, sized("high", 90, 3000))
    assert explanation.suggestions[-1] == (
        "preempting lower-priority allocations would free enough capacity, but preemption is disabled for service jobs;"
        " to enable it: nomadpy operator scheduler set-config -preempt-service-scheduler=true"
    )


def test_conflicting_allocations_of_the_same_job_are_reported() -> None:
    world = make_cluster()
    job = make_job(
        "web", make_group(count=4), constraints=[constraint("", "distinct_hosts", "true")]
    )
    explanation = unplaced(world, job)
    assert (explanation.placed, explanation.missing) == (3, 1)
    assert explanation.nearest.obstacles[0].text == (
        "distinct_hosts: the job already has an allocation on n0"
    )


def test_absence_of_a_single_cause_is_reported() -> None:
    world = World()
    world.add_nodes(
        make_node("n0", drivers={}), make_node("n1", attributes={"kernel.name": "plan9"})
    )
    job = make_job(
        "web", make_group(), constraints=[constraint("${attr.kernel.name}", "=", "linux")]
    )
    assert unplaced(world, job).suggestions == [
        "each requirement is met by at least one node, but no node meets all of them; see the nodes below"
    ]


def test_empty_cluster_explains_how_to_start_an_agent() -> None:
    world = World()
    explanation = unplaced(world, make_job("web", make_group()))
    assert explanation.summary == "the cluster has no nodes"
    assert "start one" in explanation.suggestions[0]


def test_surplus_allocations_are_not_counted_as_part_of_the_total() -> None:
    world = make_cluster()
    world.deploy(make_job("web", make_group(count=4)))
    smaller = make_job("web", make_group(count=3))
    world.register(smaller)
    assert explain_group(world, smaller).summary.startswith("4 placed, 1 more than the desired 3")


def test_placements_are_reported_with_scores() -> None:
    world = make_cluster()
    job = make_job("web", make_group(count=2))
    explanation = unplaced(world, job)
    assert explanation.summary == "2 of 2 placed; 3 of 3 nodes can fit at least one more"
    assert explanation.suggestions is None
    first = explanation.allocs[0]
    assert first.scores["binpack"] > 0
    assert first.score > 0
    assert first.runner_up in ("n0", "n1", "n2")


def test_stopped_job_is_reported() -> None:
    world = make_cluster()
    job = make_job("web", make_group())
    world.deploy(job)
    world.stop(job)
    world.run(job)
    assert explain_group(world, job).summary == "the job is stopped, so there is nothing to place"


def test_a_system_job_is_explained_for_the_nodes_that_lack_it() -> None:
    world = make_cluster()
    world.add_nodes(make_node("tiny", cpu=100))
    job = make_job("agent", make_group(), type="system")
    explanation = unplaced(world, job)
    assert (explanation.placed, explanation.missing) == (3, 1)
    assert explanation.nearest.node_name == "tiny"


def test_node_list_is_capped_and_the_rest_are_counted() -> None:
    world = World()
    world.add_nodes(*(make_node(f"n{number:03}") for number in range(50)))
    job = make_job("web", make_group(tasks=[make_task(cpu=9000)]))
    world.deploy(job)
    (explanation,) = explain(world, job, nodes_shown=5).groups
    assert (len(explanation.nodes), explanation.left_out, explanation.total_nodes) == (5, 45, 50)


@pytest.mark.slow
@given(
    cpu=st.integers(1, 60).map(lambda n: n * 100),
    other=st.integers(0, 35).map(lambda n: n * 100 + 1),
    driver=st.sampled_from(["raw_exec", "docker", "podman"]),
    kernel=st.sampled_from(["linux", "plan9"]),
    pool=st.sampled_from(["default", "all", "gpus"]),
    port=st.booleans(),
    down=st.integers(0, 2),
)
@settings(max_examples=80, deadline=None)
def test_node_is_reported_to_fit_exactly_when_the_scheduler_accepts_it(
    cpu: int, other: int, driver: str, kernel: str, pool: str, port: bool, down: int
) -> None:
    world = make_cluster()
    filler = sized("filler", 50, other, networks=[static_port("p", 80)])
    world.deploy(filler)
    for number in range(down):
        world.change_node(f"n{number}", status="down")
    group = make_group(
        tasks=[make_task(cpu=cpu, driver=driver)],
        networks=[static_port("p", 80)] if port else None,
    )
    job = make_job(
        "web",
        group,
        constraints=[constraint("${attr.kernel.name}", "=", kernel)],
        node_pool=pool,
    )
    world.register(job)
    verdicts = {node.node_id: node for node in explain_group(world, job).nodes}
    for name, verdict in verdicts.items():
        pinned = msgspec.structs.replace(
            job,
            id=f"pinned-{name}",
            constraints=[*job.constraints, constraint("${node.unique.id}", "=", name)],
        )
        world.register(pinned)
        decision = world.decide(world.evaluation(pinned))
        placed = decision.plan is not None and bool(decision.plan.placements)
        assert placed == verdict.fits
        assert verdict.fits == (not verdict.obstacles)
    if not any(verdict.fits for verdict in verdicts.values()):
        assert explain_group(world, job).suggestions


def test_a_proposed_command_names_the_namespace_unless_it_is_the_default_one() -> None:
    assert in_namespace("default") == ""
    assert in_namespace("shop") == " -namespace shop"
