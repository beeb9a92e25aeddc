"""Quota RPCs: validation, usage reports and unblocking."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.fsm.commands import EvalUpsert
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls import (
    HostVolumeWrite,
    JobDeregister,
    JobWrite,
    NamespaceWrite,
    QuotaWrite,
    Read,
    VariableApply,
    Write,
)
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.jobs.resources import RequestedDevice
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeCapability
from nomadpy.models.quotas.quota import QuotaLimit, QuotaResources, QuotaSpec, QuotaStorage
from nomadpy.rpc.methods import host_volumes, jobs, namespaces, quotas, variables
from nomadpy.runtime.errors import InvalidRequestError, NomadError, PermissionDeniedError
from nomadpy.scheduler.schedule import schedule
from nomadpy.server.access.namespaces.quotas import errors_of
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from tests.support.server.acl_world import Operator, managed
from tests.support.server.server_world import FakeNode, World, body, job, running

IN_TEAM = WriteOptions(namespace="team")


def spec(*, region: str = "global", **allowed: Any) -> QuotaSpec:
    limit = QuotaLimit(region=region, region_limit=QuotaResources(**allowed))
    return QuotaSpec(name="small", limits=[limit])


async def limit(world: World, **allowed: Any) -> None:
    """Give the namespaces team and twin one quota."""
    await world.call(quotas.UPSERT, QuotaWrite(quota=spec(**allowed)))
    for name in ("team", "twin"):
        space = Namespace(name=name, quota="small")
        await world.call(namespaces.UPSERT, NamespaceWrite(namespace=space))


def live(node: FakeNode) -> list[tuple[str, str]]:
    return sorted((alloc.namespace, alloc.name) for alloc in node.wanted())


async def test_concurrent_plans_do_not_exceed_a_quota() -> None:
    async with running(schedulers=0) as world:
        await limit(world, cpu=150)
        node_a, node_b = await world.node("n0"), await world.node("n1")
        plans = []
        for namespace in ("team", "twin"):
            response = await world.register(job(), namespace=namespace)
            evaluation = world.state.eval(response["EvalID"])
            assert evaluation is not None
            plan = schedule(evaluation, world.state, now_ns=1, entropy=world.entropy).plan
            assert plan is not None
            plans.append(plan)
        applier = world.leader.server.applier
        first, second = await asyncio.gather(*(applier.submit(plan) for plan in plans))
        assert (first.complete, second.complete) == (True, False)
        assert second.refresh_index >= first.index
        assert len(live(node_a) + live(node_b)) == 1
        assert world.state.use_of_quota("small")["cpu"] == 100


async def test_blocked_job_is_placed_when_quota_is_freed_or_raised() -> None:
    async with running() as world:
        node = await world.node()
        await limit(world, cpu=100)
        await world.register(job("first"), namespace="team")
        await world.until(lambda: len(live(node)) == 1)
        response = await world.register(job("second", count=3), namespace="twin")
        done = await world.evaluated(response["EvalID"])
        (metric,) = (done.failed_tg_allocs or {}).values()
        assert metric.quota_exhausted == ["small: cpu exhausted (200 needed > 100 limit, 100 used)"]
        waiting = world.state.eval(done.blocked_eval)
        assert waiting is not None
        assert waiting.quota_limit_reached == "small"
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="first", options=IN_TEAM))
        await world.until(lambda: live(node) == [("twin", "second.group[0]")], "one to be placed")
        await limit(world, cpu=200)
        await world.until(lambda: len(live(node)) == 2, "another one to be placed")
        free = Namespace(name="twin")
        await world.call(namespaces.UPSERT, NamespaceWrite(namespace=free))
        await world.until(lambda: len(live(node)) == 3, "all to be placed")


async def test_usage_is_keyed_by_the_limit_hash() -> None:
    async with running() as world:
        node = await world.node()
        storage = QuotaStorage(variables_mb=2)
        devices = [RequestedDevice(name="gpu", count=2)]
        await limit(world, cpu=500, devices=devices, storage=storage)
        await world.register(job(count=2), namespace="team")
        await world.until(lambda: len(live(node)) == 2)
        items = {"a": "b"}
        write = VariableApply(path="a", op="set", items=items, options=IN_TEAM)
        await world.call(variables.APPLY, write)
        stored = await world.get(quotas.GET, "small")
        usage = await world.get(quotas.GET_USAGE, "small")
        assert await world.get(quotas.LIST_USAGES) == [usage]
        ((key, used),) = usage["Used"].items()
        assert key == stored["Limits"][0]["Hash"] == used["Hash"]
        region_limit = used["RegionLimit"]
        assert {name: region_limit[name] for name in ("CPU", "MemoryMB", "Allocations")} == {
            "CPU": 200,
            "MemoryMB": 128,
            "Allocations": 2,
        }
        assert region_limit["Storage"] == {"VariablesMB": 1, "HostVolumesMB": 0}
        assert region_limit["Devices"] == [
            {"Name": "gpu", "Count": 0, "Constraints": None, "Affinities": None}
        ]


async def test_plan_and_explain_name_the_blocking_quota_and_a_fix() -> None:
    async with running() as world:
        await world.node()
        await limit(world, cpu=150)
        spec = job(count=2)
        text = "small: cpu exhausted (200 needed > 150 limit, 100 used)"
        plan = body(await world.call(jobs.PLAN, JobWrite(job=spec, options=IN_TEAM)))
        assert plan["FailedTGAllocs"]["group"]["QuotaExhausted"] == [text]
        await world.register(spec, namespace="team")
        await world.settled()
        explanation = await world.get(jobs.EXPLAIN, "web", namespace="team")
        (group,) = explanation["Groups"]
        assert group["Summary"] == (
            f'1 of 2 cannot be placed: the quota for namespace "team" is exhausted. {text}'
        )
        assert "namespaces that share quota small" in group["Suggestions"][0]


async def test_volume_over_the_quota_is_not_created() -> None:
    async with running() as world:
        await limit(world, storage=QuotaStorage(host_volumes_mb=10))
        node = await world.node(attributes={"plugins.host_volume.mkdir.version": "1"})
        volume = HostVolume(
            name="data",
            plugin_id="mkdir",
            node_id=node.id,
            requested_capacity_max_bytes=11 << 20,
            requested_capabilities=[
                HostVolumeCapability(
                    attachment_mode="file-system", access_mode="single-node-writer"
                )
            ],
        )
        with pytest.raises(InvalidRequestError, match="host volumes exhausted"):
            await world.call(host_volumes.CREATE, HostVolumeWrite(volume=volume, options=IN_TEAM))
        assert list(world.state.host_volumes()) == []


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"name": "a b"}, 'invalid name "a b"'),
        (
            {"limits": None},
            'only region, "global"; found: none',
        ),
        ({"limits": spec(region="eu").limits}, 'found: "eu"'),
        ({"limits": spec(secrets_mb=1).limits}, "limits on secrets are not supported"),
        ({"limits": spec(node_pools=[{"NodePool": "a"}]).limits}, "individual node pools"),
        ({"limits": spec(devices=[RequestedDevice(name="a//")]).limits}, 'invalid device "a//"'),
        ({"limits": spec(devices=[RequestedDevice(name="a")] * 2).limits}, "more than one limit"),
        ({"limits": spec(devices=[RequestedDevice(name="a", share=5)]).limits}, "only a count"),
    ],
)
def test_invalid_quota_is_rejected_with_a_reason(changes: dict[str, Any], message: str) -> None:
    assert errors_of(spec(), "global") == []
    (error,) = errors_of(msgspec.structs.replace(spec(), **changes), "global")
    assert message in error


async def test_an_unknown_quota_is_not_found() -> None:
    async with running() as world:
        for method in (quotas.GET, quotas.GET_USAGE):
            with pytest.raises(NomadError, match="Quota not found"):
                await world.get(method, "none")


async def test_writing_quotas_and_namespaces_requires_permission() -> None:
    async with managed() as operator:
        write = QuotaWrite(quota=spec(cpu=1))
        space = NamespaceWrite(namespace=Namespace(name="team", quota="small"))
        await operator.write(quotas.UPSERT, write)
        await operator.write(namespaces.UPSERT, space)
        for name, level in (("reads", "read"), ("writes", "write")):
            await operator.policy(name, f'quota {{ policy = "{level}" }}')
        await operator.policy("other")
        anonymous, reader, writer = [
            Operator(operator.world, (await operator.token(name))["SecretID"])
            for name in ("other", "reads", "writes")
        ]
        for caller in (reader, writer):
            assert (await caller.get(quotas.GET_USAGE, "small"))["Name"] == "small"
        await writer.write(quotas.UPSERT, write)
        for caller, method, request in (
            (anonymous, quotas.LIST, Read()),
            (anonymous, quotas.GET, Read(id="small")),
            (reader, quotas.UPSERT, write),
            (reader, quotas.DELETE, Write(id="small")),
            (writer, namespaces.UPSERT, space),
            (writer, namespaces.DELETE, Write(id="team")),
        ):
            options = QueryOptions if isinstance(request, Read) else WriteOptions
            with_token = msgspec.structs.replace(request, options=options(token=caller.secret))
            with pytest.raises(PermissionDeniedError):
                await operator.world.call(method, with_token)


async def test_freed_quota_unblocks_only_the_first_few_jobs() -> None:
    async with running() as world:
        node = await world.node()
        await limit(world, cpu=100)
        for number in range(40):
            spec = job(f"j{number:02d}", Type="batch", Update=None, Priority=90 - number)
            await world.register(spec, namespace="team")
        await world.settled()
        for number in range(3):
            (alloc,) = [
                candidate for candidate in node.wanted() if candidate.client_status != "complete"
            ]
            assert alloc.job_id == f"j{number:02d}"
            before = world.leader.store.index
            await node.report(alloc, status="complete")
            await asyncio.sleep(2)
            decided = [e for e in world.state.evals() if e.modify_index > before]
            # The one that fits, and the next two in its line.
            assert len(decided) == 3


async def test_unused_quota_passes_to_the_next_blocked_job() -> None:
    async with running() as world:
        node = await world.node()
        await limit(world, allocations=1)
        await world.register(job("first"), namespace="team")
        await world.until(lambda: len(live(node)) == 1)
        # It fits the quota but no node, which the servers only learn by trying.
        await world.register(job("large", cpu=100_000, Priority=90), namespace="team")
        await world.register(job("small"), namespace="twin")
        await world.settled()
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="first", options=IN_TEAM))
        await world.until(lambda: live(node) == [("twin", "small.group[0]")], "the next one")


async def test_new_leader_unblocks_the_same_evaluations() -> None:
    async with running(schedulers=0) as world:
        await limit(world, cpu=100)
        node = await world.node()
        response = await world.register(job(), namespace="team")
        stored = world.state.eval(response["EvalID"])
        assert stored is not None
        core = world.leader.server.core
        waiting = msgspec.structs.replace(
            stored, status="blocked", quota_limit_reached="small", snapshot_index=1
        )
        await core.propose(EvalUpsert(evals=[waiting]))
        queue = EvalQueue(core)
        queue.restore(world.state)
        assert queue.broker.has_ready(["service"])
        assert live(node) == []


async def test_failed_services_keep_no_more_room_from_batch_jobs_than_their_quota() -> None:
    policy = {"Unlimited": True, "Delay": 3600 * 10**9, "DelayFunction": "constant"}
    async with running() as world:
        node = await world.node()
        await limit(world, cpu=500)
        for name in "abc":
            await world.register(
                job(name, cpu=500, group={"ReschedulePolicy": policy}), namespace="team"
            )
            await world.settled()
            await node.report(*world.state.allocs_by_job("team", name), status="failed")
        await world.register(job("work", Type="batch", Update=None, cpu=500, count=4))
        await world.settled()
        assert len(world.state.allocs_by_job("default", "work")) == 3
