"""Many waiters, and a follower, on the API of a client agent whose servers are other processes."""

import asyncio
import resource
import ssl
from pathlib import Path

import aiohttp
import pytest

from nomadpy.sdk.testing import dev_agent
from tests.support.real_cluster import group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

WAITERS = 1100
"""More than a connection between agents used to carry, and than a shell's limit on open files."""
MAX_BYTES_PER_WAITER = 150_000


@pytest.fixture(scope="module")
def cluster():
    with real_cluster(servers=3, clients=1) as running:
        yield running


@pytest.fixture
def open_files():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield hard
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def session_for(cluster):
    settings = cluster.environment(cluster.clients[0])
    context = ssl.create_default_context(cafile=settings["NOMAD_CACERT"])
    context.load_cert_chain(settings["NOMAD_CLIENT_CERT"], settings["NOMAD_CLIENT_KEY"])
    connector = aiohttp.TCPConnector(ssl=context, limit=0)
    return aiohttp.ClientSession(settings["NOMAD_ADDR"], connector=connector, raise_for_status=True)


def register(cluster, name, script):
    spec = job(name, group(shell(script)), kind="batch", ParameterizedJob={"MaxRunning": 1})
    cluster.any_api.put("/v1/jobs", {"Job": spec})


def resident_bytes(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


async def test_one_address_waits_for_over_a_thousand_runs_and_cancels_them(cluster, open_files):
    register(cluster, "slow", "exec sleep 600")
    pid = cluster.clients[0].pid
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (1024, open_files))
    before = resident_bytes(pid)
    async with session_for(cluster) as session, asyncio.TaskGroup() as tasks, asyncio.timeout(200):

        async def send(method, path):
            async with session.request(method, path) as response:
                return await response.json()

        waits = []
        while len(waits) < WAITERS:
            waits += [
                tasks.create_task(send("POST", "/v1/job/slow/runs?wait=5m")) for _ in range(20)
            ]
            newest = []
            while not newest or newest[0]["QueuePosition"] < len(waits) - 1:
                await asyncio.sleep(0.1)
                newest = await send("GET", "/v1/job/slow/runs?per_page=1")
        assert resident_bytes(pid) - before < WAITERS * MAX_BYTES_PER_WAITER
        assert not any(wait.done() for wait in waits)
        assert (await send("POST", f"/v1/run/{newest[0]['ID']}/cancel?wait=1m"))["Finished"]
        assert await send("POST", "/v1/job/slow/runs/cancel") == {"Canceled": WAITERS - 1}
    assert [wait.result()["State"] for wait in waits] == ["canceled"] * WAITERS


async def test_a_follower_outlasts_the_leader(cluster, tmp_path):
    register(cluster, "talk", f"echo one; until [ -e {tmp_path}/go ]; do sleep 0.1; done; seq 3")
    async with session_for(cluster) as session, asyncio.timeout(120):
        run = await (await session.post("/v1/job/talk/runs")).json()
        stream = await session.get(f"/v1/run/{run['ID']}/logs?follow=true")
        assert await stream.content.readline() == b"one\n"
        cluster.wait_leader().kill()
        (tmp_path / "go").touch()
        assert await stream.content.read() == b"1\n2\n3\n"


async def test_an_explicit_limit_has_no_extra_connections():
    with dev_agent("limits { http_max_conns_per_client = 100 }") as client:
        host, port = client.settings.address.removeprefix("http://").split(":")
        connections = [await asyncio.open_connection(host, port) for _ in range(101)]
        async with asyncio.timeout(5):
            assert b" 429 " in await connections[-1][0].readline()
        for _, writer in connections:
            writer.close()
            await writer.wait_closed()
