"""Creating, updating and deleting namespaces, and tracking their resource usage."""

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm.commands import (
    AllocClientUpdate,
    HostVolumeUpsert,
    JobDeregister,
    JobRegister,
    NamespaceDelete,
    NamespaceUpsert,
    NodeRegister,
    PlanResults,
)
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedResources,
    AllocatedTaskResources,
)
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.scheduling.plan import AllocStop, JobRef
from nomadpy.state.persistence import persist
from tests.support.fsm.fsm_samples import Machine, alloc, evaluation, job, node, plan

TASK = AllocatedTaskResources(
    cpu=AllocatedCpuResources(cpu_shares=500), memory=AllocatedMemoryResources(memory_mb=200)
)
RESOURCES = AllocatedResources(tasks={"task": TASK})
ALLOC_USAGE = {"allocations": 1, "cpu": 500, "memory": 200, "memory_max": 200, "present": 1}


@pytest.fixture
def m() -> Machine:
    machine = Machine()
    machine.run(NodeRegister(node=node()))
    machine.run(NamespaceUpsert(namespaces=[Namespace(name="team-a", description="a")]))
    return machine


def place_allocs(m: Machine, *ids: str) -> None:
    """A job in team-a with these allocations."""
    m.run(JobRegister(job=job(namespace="team-a"), evaluation=evaluation("e1", namespace="team-a")))
    allocs = [
        alloc(alloc_id, namespace="team-a", allocated_resources=RESOURCES) for alloc_id in ids
    ]
    reference = JobRef(namespace="team-a", job_id="web", version=0)
    assert m.run(PlanResults(plans=[plan(*allocs, job=reference)])) == [""]


def test_a_changed_namespace_keeps_its_create_index(m: Machine) -> None:
    create_index = m.index
    m.run(NamespaceUpsert(namespaces=[Namespace(name="team-a", description="b")]))
    namespace = m.state.namespace("team-a")
    assert namespace is not None
    assert (namespace.description, namespace.create_index, namespace.modify_index) == (
        "b",
        create_index,
        m.index,
    )


def test_deleting_a_nonempty_namespace_fails_and_lists_its_contents(
    m: Machine,
) -> None:
    place_allocs(m, "a1")
    volume = HostVolume(namespace="team-a", id="v1", name="data", node_id="n1")
    m.run(HostVolumeUpsert(volumes=[volume]))
    assert m.apply_rejected(NamespaceDelete(names=["team-a"], region="eu")).message == (
        "3 errors occurred:\n"
        '\t* namespace "team-a" has non-terminal jobs in regions: [eu]\n'
        '\t* namespace "team-a" has non-terminal allocations in regions: [eu]\n'
        '\t* namespace "team-a" has volumes associated with it in regions: [eu]\n\n'
    )


def test_a_namespace_stays_until_the_last_allocation_of_a_purged_job_has_exited(m: Machine) -> None:
    place_allocs(m, "a1")
    m.run(JobDeregister(namespace="team-a", job_id="web", purge=True))
    stop = PlanResults(plans=[plan(job=None, stops=[AllocStop(alloc_id="a1", node_id="n1")])])
    m.run(stop)
    assert m.state.use_of("team-a") == {"present": 1}
    assert "non-terminal allocations" in m.apply_rejected(NamespaceDelete(names=["team-a"])).message
    m.run(AllocClientUpdate(allocs=[alloc("a1", client_status="complete")]))
    m.run(NamespaceDelete(names=["team-a"]))
    assert m.state.namespace("team-a") is None


def test_the_default_namespace_and_unknown_ones_are_not_deleted(m: Machine) -> None:
    rejection = m.apply_rejected(NamespaceDelete(names=["default"]))
    assert (rejection.message, rejection.status) == ("can not delete default namespace", 500)
    assert m.apply_rejected(NamespaceDelete(names=["team-a", "none"])).status == 404


def test_namespace_usage_tracks_allocations_and_survives_a_snapshot(m: Machine) -> None:
    place_allocs(m, "a1", "a2", "a3")
    three = {name: 3 * amount for name, amount in ALLOC_USAGE.items()}
    assert m.state.use_of("team-a") == three
    restored = persist.read(persist.write(m.state), SCHEMA).snapshot
    assert restored.use_of("team-a") == three
    m.run(AllocClientUpdate(allocs=[alloc("a1", client_status="running")]))
    assert m.state.use_of("team-a") == three
    m.run(
        AllocClientUpdate(
            allocs=[alloc(alloc_id, client_status="complete") for alloc_id in ("a1", "a2")]
        )
    )
    assert m.state.use_of("team-a") == ALLOC_USAGE
    assert m.state.use_of("default") == {}
