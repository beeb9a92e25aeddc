"""The operations whose function calls `counts` counts."""

import asyncio
import functools
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from bench.placement import job
from bench.virtual_api import VirtualCluster
from nomadpy.models.allocations.allocation import Allocation, TaskState
from nomadpy.models.calls import UpdateAllocsRequest
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import nodes
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from tests.support.server.server_world import FakeNode

NODES = 100
ALLOCATIONS_PER_JOB = 10
_VARIABLE = json.dumps({"Items": {"v": "x" * 100}}).encode()

Operation = Callable[[int], Awaitable[object]]
"""Performs the operation with this sequence number."""


@dataclass(frozen=True)
class CountedPath:
    """`prepare` sets a cluster up for a total number of operations, and returns one client per connection."""

    description: str
    prepare: Callable[[VirtualCluster, int], Awaitable[list[Operation]]]


async def _variable_write(cluster: VirtualCluster, _total: int) -> list[Operation]:
    return [_variable_writer(cluster, 0)]


async def _variable_writes(cluster: VirtualCluster, _total: int) -> list[Operation]:
    return [_variable_writer(cluster, client) for client in range(64)]


def _variable_writer(cluster: VirtualCluster, client: int) -> Operation:
    connection = cluster.api.connect()
    return lambda _: connection.request("PUT", f"/v1/var/k{client}", _VARIABLE)


async def _kv_write(cluster: VirtualCluster, _total: int) -> list[Operation]:
    connection = cluster.consul_api.connect()
    return [lambda number: connection.request("PUT", "/v1/kv/key", b"%100d" % number)]


async def _job_registration(
    cluster: VirtualCluster, total: int, *, distinct: bool = False
) -> list[Operation]:
    paused = b'{"SchedulerAlgorithm": "binpack", "PauseEvalBroker": true}'
    await cluster.api.connect().request("PUT", "/v1/operator/scheduler/configuration", paused)
    return [_registrar(cluster, _job_bodies(total, distinct=distinct))]


async def _small_job(cluster: VirtualCluster, total: int) -> list[Operation]:
    await _add_nodes(cluster)
    return [_placer(cluster, _job_bodies(total))]


async def _small_jobs(cluster: VirtualCluster, total: int) -> list[Operation]:
    await _add_nodes(cluster)
    bodies = _job_bodies(total)
    return [_placer(cluster, bodies) for _ in range(16)]


async def _status_update(cluster: VirtualCluster, total: int) -> list[Operation]:
    world = cluster.world
    members = await _add_nodes(cluster)
    jobs = total // ALLOCATIONS_PER_JOB + 1
    place = _placer(cluster, _job_bodies(jobs))
    for number in range(jobs):
        await place(number)
    running = {"task": TaskState(state="running")}
    requests = [
        UpdateAllocsRequest(
            node_id=node.id,
            secret_id=node.node.secret_id,
            allocs=[Allocation(id=alloc.id, client_status="running", task_states=running)],
        )
        for node in members
        for alloc in node.allocs()
    ]
    network = world.cluster.network.host("client", role="client")
    pool, address = Pool(network, Dispatcher(), SeededEntropy(1)), world.leading.address
    return [lambda number: pool.call(address, nodes.UPDATE_ALLOCS, requests[number], timeout_s=5)]


async def _job_read(cluster: VirtualCluster, _total: int) -> list[Operation]:
    await _registrar(cluster, _job_bodies(1))(0)
    connection = cluster.api.connect()
    return [lambda _: connection.request("GET", "/v1/job/job-0")]


def _list_read(path: str) -> Callable[[VirtualCluster, int], Awaitable[list[Operation]]]:
    async def prepare(cluster: VirtualCluster, _total: int) -> list[Operation]:
        await _add_nodes(cluster)
        place = _placer(cluster, _job_bodies(10))
        for number in range(10):
            await place(number)
        connection = cluster.api.connect()
        return [lambda _: connection.request("GET", path)]

    return prepare


async def _add_nodes(cluster: VirtualCluster) -> list[FakeNode]:
    return [await cluster.world.node(f"n{number}") for number in range(NODES)]


def _job_bodies(total: int, *, distinct: bool = False) -> list[bytes]:
    bodies = [job(f"job-{n}", ALLOCATIONS_PER_JOB, "batch", "mock_driver") for n in range(total)]
    for number, body in enumerate(bodies):
        if distinct:
            body["Job"]["TaskGroups"][0]["Name"] = f"group-{number}"
        body["Job"]["TaskGroups"][0]["Tasks"][0]["Config"] = {}
    return [json.dumps(body).encode() for body in bodies]


def _registrar(cluster: VirtualCluster, bodies: list[bytes]) -> Operation:
    connection = cluster.api.connect()
    return lambda number: connection.request("PUT", "/v1/jobs", bodies[number])


def _placer(cluster: VirtualCluster, bodies: list[bytes]) -> Operation:
    register, store = _registrar(cluster, bodies), cluster.world.leader.store

    async def place(number: int) -> None:
        await register(number)
        for _ in range(100):
            await asyncio.sleep(0.02)
            placed = store.snapshot().allocs_by_job("default", f"job-{number}")
            if len(placed) == ALLOCATIONS_PER_JOB:
                return
        raise RuntimeError(f"job-{number} was not placed")

    return place


PATHS = {
    "variable_write": CountedPath("PUT /v1/var, 1 client", _variable_write),
    "variable_write_64": CountedPath("PUT /v1/var, 64 clients", _variable_writes),
    "kv_write": CountedPath("PUT /v1/kv on the Consul API, 1 client", _kv_write),
    "job_registration": CountedPath("PUT /v1/jobs with scheduling paused", _job_registration),
    "distinct_job": CountedPath(
        "The same, with jobs that differ in more than their names",
        functools.partial(_job_registration, distinct=True),
    ),
    "small_job": CountedPath("A job of 10 allocations registered and placed", _small_job),
    "small_job_16": CountedPath("The same, 16 clients", _small_jobs),
    "status_update": CountedPath("One allocation reported running over RPC", _status_update),
    "job_read": CountedPath("GET /v1/job", _job_read),
    "job_list": CountedPath("GET /v1/jobs with 10 jobs", _list_read("/v1/jobs")),
    "allocation_list": CountedPath(
        "GET /v1/job/ID/allocations", _list_read("/v1/job/job-0/allocations")
    ),
}
