"""A service under 200 requests per second during updates, scaling, drains and crashes."""

import asyncio
import contextlib
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator

import aiohttp
import pytest

from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports
from tests.support.real_cluster import (
    SECOND,
    Json,
    RealCluster,
    group,
    job,
    processes_in,
    real_cluster,
    shell,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

RATE = 200
SERVE = (
    "cd $NOMAD_ALLOC_DIR; echo $VERSION > index.html; exec python3 -m http.server $NOMAD_PORT_http"
)


@pytest.fixture
def cluster() -> Iterator[RealCluster]:
    """Three servers and three clients, whose proxies listen at 127.0.0.1 to 127.0.0.3."""
    with real_cluster(servers=3, clients=3) as running:
        yield running


class Traffic:
    """Opens RATE connections a second, to the proxies in turn. A request that takes 20 s has failed."""

    def __init__(self, port: int) -> None:
        self.step = "start"
        self.request_counts: Counter[str] = Counter()
        self.failed: dict[str, list[str]] = {}
        self.responses: list[str] = []
        self._port = port
        self._stop_event = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))

    def __enter__(self) -> Traffic:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_event.set()
        self._thread.join()

    async def _run(self) -> None:
        connector = aiohttp.TCPConnector(force_close=True, limit=0)
        limit = aiohttp.ClientTimeout(total=20)
        async with (
            aiohttp.ClientSession(connector=connector, timeout=limit) as session,
            asyncio.TaskGroup() as requests,
        ):
            started_s, number = time.monotonic(), 0
            while not self._stop_event.is_set():
                await asyncio.sleep(max(0.0, started_s + number / RATE - time.monotonic()))
                address = f"127.0.0.{number % 3 + 1}"
                requests.create_task(self._send_request(session, f"http://{address}:{self._port}/"))
                number += 1

    async def _send_request(self, session: aiohttp.ClientSession, url: str) -> None:
        step = self.step
        self.request_counts[step] += 1
        try:
            async with session.get(url) as response:
                self.responses.append((await response.text()).strip())
                assert response.status == 200
        except (aiohttp.ClientError, TimeoutError, AssertionError) as error:
            self.failed.setdefault(step, []).append(f"{url}: {error!r}")

    @contextlib.contextmanager
    def during(self, step: str) -> Iterator[None]:
        """Attribute requests to `step` during the block and for a short time afterward."""
        self.step = step
        started_s = time.monotonic()
        yield
        before = len(self.responses)
        until(lambda: len(self.responses) > before + RATE, seconds=60, what="more answers")
        failed = self.failed.get(step, [])
        print(
            f"{step}: {len(failed)} of {self.request_counts[step]} requests failed, {time.monotonic() - started_s:.0f} s"
        )


def web(port: int, version: str, *, script: str = SERVE, canary: int = 0) -> Json:
    check = {"Type": "http", "Path": "/", "Interval": SECOND, "Timeout": SECOND}
    service = {"Name": "web", "PortLabel": "http", "Checks": [check], "Proxy": {"Port": port}}
    update = {
        "MinHealthyTime": SECOND,
        "HealthyDeadline": 20 * SECOND,
        "ProgressDeadline": 40 * SECOND,
        "HealthCheck": "checks",
        "MaxParallel": 2,
        "Canary": canary,
        "AutoRevert": True,
        "AutoPromote": bool(canary),
    }
    return job(
        "web",
        group(
            shell(script, Env={"VERSION": version}),
            count=6,
            Networks=[{"DynamicPorts": [{"Label": "http"}]}],
            Services=[service],
            Update=update,
            Scaling={"Min": 1, "Max": 20, "Enabled": True},
        ),
    )


def deployed(cluster: RealCluster, version: int = 0) -> Json:
    """Wait for a finished deployment of this job version or a later one."""

    def poll() -> Json | None:
        deployment: Json = cluster.any_api.get("/v1/job/web/deployment")
        is_finished = deployment["Status"] in ("successful", "failed")
        return deployment if is_finished and deployment["JobVersion"] >= version else None

    result: Json = until(poll, seconds=120, what=f"the deployment of version {version} to end")
    return result


def scale(cluster: RealCluster, count: int) -> None:
    cluster.command(cluster.servers[0], "job", "scale", "-detach", "web", str(count))
    cluster.wait_allocs("web", "running", count, seconds=90)
    # Until then the job cannot be scaled again.
    deployed(cluster)


def test_only_requests_to_killed_processes_fail(cluster: RealCluster) -> None:
    (port,) = free_ports(1)
    cluster.run(web(port, "one"))
    deployed(cluster, 0)
    time.sleep(2)
    with Traffic(port) as traffic:
        with traffic.during("nothing happens"):
            pass
        with traffic.during("rolling update"):
            cluster.any_api.put("/v1/jobs", {"Job": web(port, "two")})
            assert deployed(cluster, 1)["Status"] == "successful"
        assert traffic.responses[-1] == "two"
        with traffic.during("canary of a bad version"):
            bad = web(port, "bad", script="exec sleep 600", canary=1)
            cluster.any_api.put("/v1/jobs", {"Job": bad})
            # The rollback is a version of its own.
            assert deployed(cluster, 3)["Status"] == "successful"
        with traffic.during("6 to 12 instances"):
            scale(cluster, 12)
        with traffic.during("12 to 3 instances"):
            scale(cluster, 3)
        with traffic.during("drain of a node"):
            busy = cluster.daemon(cluster.allocs("web", status="running")[0]["NodeName"])
            cluster.command(busy, "node", "drain", "-enable", "-self", "-yes")
            cluster.wait_allocs("web", "running", 3, seconds=90)
            cluster.command(busy, "node", "drain", "-disable", "-self", "-yes")
        with traffic.during("death of the leader"):
            leader = cluster.wait_leader()
            leader.kill()
            cluster.wait_leader()
            leader.start()
        with traffic.during("death of an agent"):
            agent = cluster.daemon(cluster.allocs("web", status="running")[0]["NodeName"])
            agent.kill()
            time.sleep(3)
            agent.start()
            cluster.wait_nodes(3)
        earlier_failures = dict(traffic.failed)
        with traffic.during("death of all tasks of a node"):
            allocs = cluster.allocs("web", status="running")
            on_node_ids = {a["ID"] for a in allocs if a["NodeName"] == allocs[0]["NodeName"]}
            for process in processes_in(on_node_ids):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
            cluster.wait_allocs("web", "running", 3, seconds=90)
    assert earlier_failures == {}
    # Allow a quarter second's worth of failures, because a request takes less time than that.
    assert len(traffic.failed.get("death of all tasks of a node", [])) <= RATE / 4
    assert "bad" not in traffic.responses
