"""The state machine enforces quotas, even under concurrent writes."""

import random

import msgspec
import pytest

from nomadpy.fsm.commands import (
    AllocClientUpdate,
    Command,
    HostVolumeUpsert,
    JobRegister,
    NamespaceUpsert,
    NodeRegister,
    PlanResults,
    QuotaDelete,
    QuotaUpsert,
    RootKeyUpsert,
    VariableDelete,
    VariableSet,
)
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.access.variable import Sealed
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedResources,
)
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.quotas.limits import limits
from nomadpy.models.quotas.quota import QuotaLimit, QuotaResources, QuotaSpec, QuotaStorage
from nomadpy.models.scheduling.plan import AllocStop, JobRef, Plan
from tests.fsm.test_fsm_namespaces import TASK
from tests.support.fsm.fsm_samples import Machine, alloc, job, node, plan

MIB = 1 << 20
NAMESPACES = ("default", "other")


def quota(**allowed: object) -> QuotaUpsert:
    region = QuotaLimit(region="global", region_limit=QuotaResources(**allowed))
    return QuotaUpsert(quotas=[QuotaSpec(name="small", limits=[region])])


@pytest.fixture
def m() -> Machine:
    machine = Machine()
    machine.run(NodeRegister(node=node()))
    machine.run(quota())
    machine.run(NamespaceUpsert(namespaces=[Namespace(name=n, quota="small") for n in NAMESPACES]))
    for namespace in NAMESPACES:
        machine.run(JobRegister(job=job(namespace=namespace)))
    return machine


def make_resources(cpu: int, memory: int = 0) -> AllocatedResources:
    task = msgspec.structs.replace(
        TASK,
        cpu=AllocatedCpuResources(cpu_shares=cpu),
        memory=AllocatedMemoryResources(memory_mb=memory),
    )
    return AllocatedResources(tasks={"task": task})


def placement_plan(*allocs: Allocation, namespace: str = "default", **kwargs: object) -> Plan:
    reference = JobRef(namespace=namespace, job_id="web", version=0)
    return plan(*allocs, **{"job": reference, **kwargs})


def make_alloc(alloc_id: str, cpu: int, namespace: str = "default") -> Allocation:
    return alloc(alloc_id, namespace=namespace, allocated_resources=make_resources(cpu))


def test_of_two_plans_in_one_entry_that_share_a_quota_the_second_is_omitted(m: Machine) -> None:
    m.run(quota(cpu=1000))
    first, second = (
        placement_plan(make_alloc("a1", 600)),
        placement_plan(make_alloc("a2", 600, "other"), namespace="other"),
    )
    assert m.run(PlanResults(plans=[first, second])) == [
        "",
        'quota "small": cpu exhausted (1200 needed > 1000 limit, 600 used)',
    ]
    assert m.state.alloc("a2") is None
    assert m.state.use_of_quota("small")["cpu"] == 600


def test_a_plan_that_replaces_counts_what_it_stops(m: Machine) -> None:
    m.run(quota(cpu=1000))
    m.run(PlanResults(plans=[placement_plan(make_alloc("a1", 1000))]))
    stop = AllocStop(alloc_id="a1", node_id="n1")
    assert m.run(PlanResults(plans=[placement_plan(make_alloc("a2", 1000), stops=[stop])])) == [""]
    assert m.run(PlanResults(plans=[placement_plan(make_alloc("a2", 1001))])) != [""]
    assert m.run(PlanResults(plans=[placement_plan(make_alloc("a2", 900))])) == [""]


def test_lowered_quota_stops_nothing_and_blocks_new_placements(m: Machine) -> None:
    m.run(PlanResults(plans=[placement_plan(make_alloc("a1", 1000))]))
    m.run(quota(cpu=500))
    assert m.run(PlanResults(plans=[placement_plan(make_alloc("a2", 1))])) != [""]
    # An in-place update that uses no extra resources is allowed.
    assert m.run(PlanResults(plans=[placement_plan(make_alloc("a1", 1000))])) == [""]
    m.run(AllocClientUpdate(allocs=[alloc("a1", client_status="complete")]))
    assert m.run(PlanResults(plans=[placement_plan(make_alloc("a2", 500))])) == [""]


def test_variables_count_with_their_size_in_the_log(m: Machine) -> None:
    m.run(RootKeyUpsert(key=RootKey(key_id="k", state="active")))
    m.run(quota(storage=QuotaStorage(variables_mb=1)))

    def write(path: str, size: int, namespace: str = "default") -> Command:
        return VariableSet(
            namespace=namespace, path=path, sealed=Sealed("k", b"n" * 12, b"x" * size)
        )

    m.run(write("a", MIB - 10))
    rejection = m.apply_rejected(write("b", 11, "other"))
    assert rejection.message == (
        'variable "b" does not fit into quota "small" of namespace "other": '
        "variables exhausted (1.01 needed > 1 limit, 0.99 used)"
    )
    m.run(write("b", 10, "other"))
    m.run(write("a", MIB - 20))
    m.run(VariableDelete(namespace="default", path="a"))
    m.run(write("b", MIB, "other"))


def test_a_host_volume_needs_a_size_where_a_quota_limits_them(m: Machine) -> None:
    m.run(quota(storage=QuotaStorage(host_volumes_mb=10)))

    def volume(name: str, **kwargs: object) -> HostVolumeUpsert:
        volume = HostVolume(namespace="default", id=name, name=name, node_id="n1", **kwargs)
        return HostVolumeUpsert(volumes=[volume])

    assert "has no size" in m.apply_rejected(volume("a")).message
    m.run(volume("a", requested_capacity_max_bytes=8 * MIB))
    assert "host volumes exhausted" in m.apply_rejected(volume("b", capacity_bytes=3 * MIB)).message
    # A volume that a node has already created is stored, whatever its reported size.
    m.run(volume("a", capacity_bytes=12 * MIB, create_index=m.index))


def test_quota_in_use_cannot_be_deleted_and_references_must_exist(m: Machine) -> None:
    assert (
        "is in use by namespaces: default, other"
        in m.apply_rejected(QuotaDelete(names=["small"])).message
    )
    unknown = NamespaceUpsert(namespaces=[Namespace(name="a", quota="large")])
    assert 'names quota "large", which does not exist' in m.apply_rejected(unknown).message
    m.run(NamespaceUpsert(namespaces=[Namespace(name=name) for name in NAMESPACES]))
    m.run(QuotaDelete(names=["small"]))


@pytest.mark.parametrize("seed", range(10))
def test_no_entry_takes_a_quota_further_beyond_a_limit(m: Machine, seed: int) -> None:
    """Mix unchecked plans, stops, exits, quota changes and namespace changes."""
    rng = random.Random(seed)
    known: list[str] = []
    rejected = 0
    for number in range(150):
        before = m.state.use_of_quota("small")
        roll = rng.random()
        if roll < 0.6:
            namespace = rng.choice(NAMESPACES)
            new = [
                alloc(
                    f"a{number}-{k}",
                    namespace=namespace,
                    allocated_resources=make_resources(rng.randrange(400), rng.randrange(300)),
                )
                for k in range(rng.randrange(1, 4))
            ]
            again = [
                msgspec.structs.replace(
                    existing, job=None, allocated_resources=make_resources(rng.randrange(600))
                )
                for existing in map(m.state.alloc, rng.sample(known, min(2, len(known))))
                if existing is not None and existing.namespace == namespace
            ]
            stops = [
                AllocStop(alloc_id=name, node_id="n1", desired_status=rng.choice(["stop", "evict"]))
                for name in rng.sample(known, min(2, len(known)))
            ]
            (reason,) = m.run(
                PlanResults(plans=[placement_plan(*new, *again, namespace=namespace, stops=stops)])
            )
            rejected += bool(reason)
            known += [] if reason else [placed.id for placed in new]
        elif roll < 0.8 and known:
            name = rng.choice(known)
            m.run(AllocClientUpdate(allocs=[alloc(name, client_status="complete")]))
        elif roll < 0.9:
            m.run(quota(cpu=rng.randrange(3000), allocations=rng.randrange(12)))
            continue
        else:
            own = rng.choice(["", "small"])
            m.run(NamespaceUpsert(namespaces=[Namespace(name="other", quota=own)]))
            continue
        after = m.state.use_of_quota("small")
        stored = m.state.quota("small")
        assert stored is not None
        for limit in limits(stored):
            used = after.get(limit.name, 0)
            assert used <= max(limit.most, before.get(limit.name, 0)), (number, limit)
        live = [
            a
            for a in m.state.allocs()
            if a.desired_status == "run" and a.client_status != "complete"
        ]
        members = {namespace.name for namespace in m.state.namespaces_of_quota("small")}
        assert after.get("allocations", 0) == sum(a.namespace in members for a in live)
    assert rejected > 3
