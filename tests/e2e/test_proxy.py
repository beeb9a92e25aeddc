"""The service proxy on real agents keeps serving while agents and instances restart."""

import functools
import os
import signal
import threading
import time
import urllib.request
from collections.abc import Iterator

import psutil
import pytest

from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports
from tests.support.real_cluster import SECOND, Json, RealCluster, group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SERVE = """cd $NOMAD_ALLOC_DIR; echo $VERSION > index.html; exec python3 -m http.server $NOMAD_PORT_http"""
PORT = [{"DynamicPorts": [{"Label": "http"}]}]
CHECK = {"Type": "http", "Path": "/", "Interval": SECOND, "Timeout": SECOND}


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    """One server and two clients. Their proxies listen at 127.0.0.1 and 127.0.0.2."""
    with real_cluster(servers=1, clients=2) as running:
        yield running


def web(port: int, version: str, count: int = 2, name: str = "web") -> Json:
    """A web server that responds with its version. Updates replace one instance at a time."""
    service = {"Name": name, "PortLabel": "http", "Checks": [CHECK], "Proxy": {"Port": port}}
    return job(
        name,
        group(
            shell(SERVE, Env={"VERSION": version}),
            count=count,
            Networks=PORT,
            Services=[service],
            Update={"MinHealthyTime": SECOND // 2, "HealthCheck": "checks", "MaxParallel": 1},
        ),
    )


def responds(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=20) as response:
            return bool(response.read())
    except OSError:
        return False


class Requests:
    """Sends continuous requests to both nodes' proxies, each on a new connection."""

    def __init__(self, port: int) -> None:
        self.responses: list[str] = []
        self.failures: list[str] = []
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(f"http://127.0.0.{node}:{port}/",))
            for node in (1, 2)
        ]

    def __enter__(self) -> Requests:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _run(self, url: str) -> None:
        while not self._stop.is_set():
            try:
                with urllib.request.urlopen(url, timeout=20) as response:
                    self.responses.append(response.read().decode().strip())
            except OSError as error:
                self.failures.append(f"{url}: {error!r}")
            time.sleep(0.01)

    def wait_for_more(self) -> None:
        """Wait until more requests have completed."""
        before = len(self.responses)
        until(lambda: len(self.responses) > before + 20, seconds=30, what="more answers")


def test_no_request_fails_while_agents_and_instances_come_and_go(cluster: RealCluster) -> None:
    (port,) = free_ports(1)
    first, _ = cluster.run(web(port, "one"))
    for address in ("127.0.0.1", "127.0.0.2"):
        url = f"http://{address}:{port}/"
        until(functools.partial(responds, url), seconds=20, what=f"an answer at {url}")
    with Requests(port) as requests:
        agent = cluster.daemon("client-1")
        agent.kill()
        requests.wait_for_more()
        # The proxy keeps its table, and gets this change when its agent returns.
        agent.start()
        cluster.wait_nodes(2)
        cluster.command(cluster.servers[0], "alloc", "stop", "-detach", first["ID"])
        until(
            lambda: cluster.alloc(first["ID"])["ClientStatus"] == "complete",
            seconds=40,
            what="the end of the instance",
        )
        cluster.wait_allocs("web", "running", 2)
        requests.wait_for_more()
        cluster.any_api.put("/v1/jobs", {"Job": web(port, "two")})
        until(
            lambda: set(requests.responses[-20:]) == {"two"},
            seconds=60,
            what="answers of version 2",
        )
        # Until then, an instance may be stopping or not yet listening.
        done = {"JobVersion": cluster.any_api.get("/v1/job/web")["Version"], "Status": "successful"}
        until(
            lambda: done.items() <= cluster.any_api.get("/v1/job/web/deployment").items(),
            seconds=60,
            what="the end of the update",
        )
        assert requests.failures == []
        # After an abrupt kill, only in-flight requests may fail.
        alloc = max(cluster.allocs("web", status="running"), key=lambda stub: stub["CreateIndex"])
        (port_there,) = cluster.alloc(alloc["ID"])["AllocatedResources"]["Shared"]["Ports"]
        os.kill(_listener(port_there["Value"]), signal.SIGKILL)
        requests.wait_for_more()
        cluster.wait_allocs("web", "running", 2)
    assert len(requests.failures) <= 2
    assert set(requests.responses) == {"one", "two"}


def test_a_request_waits_for_a_services_first_instance(
    cluster: RealCluster,
) -> None:
    (port,) = free_ports(1)
    cluster.any_api.put("/v1/jobs", {"Job": web(port, "late", 0, "late")})
    with Requests(port) as requests:
        # Connections to a port that no proxy has yet are refused.
        until(lambda: _waiting(cluster) == 2, seconds=30, what="connections that wait")
        rejected = len(requests.failures)
        cluster.any_api.put("/v1/jobs", {"Job": web(port, "late", 1, "late")})
        requests.wait_for_more()
        assert len(requests.failures) == rejected
    assert set(requests.responses) == {"late"}


def _waiting(cluster: RealCluster) -> int:
    total = 0
    for client in cluster.clients:
        gauges = cluster.api(client).get("/v1/metrics")["Gauges"]
        total += sum(
            gauge["Value"]
            for gauge in gauges
            if gauge["Name"] == "nomad.client.proxy.waiting"
            and gauge["Labels"]["service"] == "late"
        )
    return int(total)


def _listener(port: int) -> int:
    """The process that listens to a port of this machine."""
    return next(
        connection.pid
        for connection in psutil.net_connections("tcp")
        if connection.status == psutil.CONN_LISTEN
        and connection.laddr.port == port
        and connection.pid
    )
