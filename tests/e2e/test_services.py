"""Service registration and health checks on real agents.

All tests share one server and two clients with short heartbeats. The last tests stop clients and the server.
"""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.leftovers import is_alive
from tests.support.real_cluster import (
    SECOND,
    Json,
    RealCluster,
    group,
    job,
    on_node,
    real_cluster,
    shell,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

HEARTBEATS = 'server {\n  min_heartbeat_ttl = "1s"\n  heartbeat_grace = "1s"\n}\n'
SLEEP = "echo pid $$; exec sleep 600"
SERVE = "cd $NOMAD_ALLOC_DIR; exec python3 -m http.server $NOMAD_PORT_http"
PORT = [{"DynamicPorts": [{"Label": "http"}]}]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    """One server and two clients over mutual TLS."""
    with real_cluster(servers=1, clients=2, server_extra=HEARTBEATS) as running:
        yield running


def service(name: str, **kwargs: Any) -> Json:
    return {"Name": name, "PortLabel": "http", **kwargs}


def served(name: str, script: str = SLEEP, **kwargs: Any) -> Json:
    """A job of one group with a service of its name."""
    fields = {"Networks": PORT, "Services": [service(name)], **kwargs}
    return job(name, group(shell(script), **fields))


def registered(cluster: RealCluster, name: str) -> list[Json]:
    rows: list[Json] = cluster.any_api.get(f"/v1/service/{name}")
    return rows


def wait_registered(
    cluster: RealCluster, name: str, count: int, *, seconds: float = 30
) -> list[Json]:
    def poll() -> bool:
        return len(registered(cluster, name)) == count

    until(poll, seconds=seconds, what=f"{count} registrations of {name}")
    return registered(cluster, name)


def test_a_service_without_a_provider_registers_and_deregisters_before_its_task_stops(
    cluster: RealCluster,
) -> None:
    job_spec = served("plain", ShutdownDelay=3 * SECOND)
    job_spec["TaskGroups"][0]["Services"][0]["Tags"] = ["${NOMAD_ALLOC_INDEX}", "v1"]
    (alloc,) = cluster.run(job_spec)
    (row,) = wait_registered(cluster, "plain", 1)
    assert (row["Tags"], row["AllocID"], row["NodeID"]) == (
        ["0", "v1"],
        alloc["ID"],
        alloc["NodeID"],
    )
    ports = cluster.alloc(alloc["ID"])["AllocatedResources"]["Shared"]["Ports"]
    assert row["Port"] == ports[0]["Value"]
    pid = int(cluster.wait_log(alloc, "pid ").split()[1])
    job_spec["TaskGroups"][0]["Services"][0]["Tags"] = ["v2"]
    cluster.any_api.put("/v1/jobs", {"Job": job_spec})
    until(
        lambda: registered(cluster, "plain")[0]["Tags"] == ["v2"],
        seconds=20,
        what="the tags to follow an update in place",
    )
    cluster.any_api.delete("/v1/job/plain")
    wait_registered(cluster, "plain", 0)
    assert is_alive(pid)
    cluster.stop_job("plain")
    assert not is_alive(pid)


def test_a_service_with_the_consul_provider_is_in_nomads_view(cluster: RealCluster) -> None:
    job_spec = served("classic", Services=[service("classic", Provider="consul")])
    cluster.any_api.send("PUT", "/v1/jobs", {"Job": job_spec})
    wait_registered(cluster, "classic", 1)
    cluster.stop_job("classic")


def test_a_deployment_waits_for_checks_and_an_unhealthy_service_stays_registered(
    cluster: RealCluster,
) -> None:
    check = {
        "Name": "ready",
        "Type": "http",
        "Path": "/ready",
        "Interval": SECOND,
        "Timeout": SECOND,
    }
    update = {"MaxParallel": 1, "MinHealthyTime": SECOND, "HealthCheck": "checks"}
    job_spec = served("site", SERVE, Services=[service("site", Checks=[check])], Update=update)
    (alloc,) = cluster.run(job_spec)
    until(
        lambda: [r.get("Status") for r in registered(cluster, "site")] == ["failure"],
        seconds=20,
        what="the check to fail",
    )

    def deployment() -> str:
        return str(cluster.any_api.get("/v1/job/site/deployment")["Status"])

    assert deployment() == "running"
    ready = cluster.shared(alloc) / "ready"
    ready.write_text("yes")
    until(lambda: deployment() == "successful", seconds=30, what="the deployment")
    (result,) = cluster.any_api.get(f"/v1/client/allocation/{alloc['ID']}/checks").values()
    assert (result["Check"], result["Status"], result["StatusCode"]) == ("ready", "success", 200)
    ready.unlink()
    until(
        lambda: registered(cluster, "site")[0].get("Status") == "failure",
        seconds=20,
        what="the check to fail again",
    )
    assert cluster.any_api.get("/v1/service/site", filter='Status != "failure"') == []
    cluster.stop_job("site")


def test_checks_run_inside_the_groups_network(cluster: RealCluster) -> None:
    check = {"Name": "up", "Type": "http", "Path": "/", "Interval": SECOND, "Timeout": SECOND}
    services = [
        service("outside", Checks=[check]),
        service("inside", AddressMode="alloc", Checks=[check]),
    ]
    networks = [{"Mode": "bridge", "DynamicPorts": [{"Label": "http", "To": 8080}]}]
    task = shell("exec python3 -m http.server 8080")
    (alloc,) = cluster.run(job("bridged", group(task, Networks=networks, Services=services)))

    def statuses() -> list[str | None]:
        return [r.get("Status") for n in ("outside", "inside") for r in registered(cluster, n)]

    until(lambda: statuses() == [None, None], seconds=30, what="both checks to pass")
    address = cluster.alloc(alloc["ID"])["NetworkStatus"]["Address"]
    (inside,) = registered(cluster, "inside")
    assert (inside["Address"], inside["Port"]) == (address, 8080)
    assert registered(cluster, "outside")[0]["Address"] != address
    cluster.stop_job("bridged")


def test_a_script_that_fails_restarts_its_task(cluster: RealCluster) -> None:
    check = {
        "Name": "file",
        "Type": "script",
        "Command": "/bin/sh",
        "Args": ["-c", "test -e $NOMAD_ALLOC_DIR/ok && echo fine"],
        "Interval": SECOND,
        "Timeout": 5 * SECOND,
        "CheckRestart": {"Limit": 2, "Grace": 0},
    }
    policy = {"Attempts": 3, "Interval": 600 * SECOND, "Delay": SECOND // 10, "Mode": "fail"}
    script = "touch $NOMAD_ALLOC_DIR/ok; echo begun; exec sleep 600"
    task = shell(script, Services=[service("scripted", Checks=[check])])
    (alloc,) = cluster.run(job("scripted", group(task, Networks=PORT, RestartPolicy=policy)))

    def outputs() -> list[str]:
        results = cluster.any_api.get(f"/v1/client/allocation/{alloc['ID']}/checks") or {}
        return [result["Output"] for result in results.values()]

    until(lambda: outputs() == ["fine\n"], seconds=20, what="the script to pass")
    (cluster.shared(alloc) / "ok").unlink()
    until(
        lambda: cluster.alloc(alloc["ID"])["TaskStates"]["main"]["Restarts"] == 1,
        seconds=30,
        what="the restart",
    )
    until(lambda: outputs() == ["fine\n"], seconds=20, what="the script to pass again")
    cluster.stop_job("scripted")


def test_a_drain_waits_for_the_checks_of_a_replacement(cluster: RealCluster, tmp_path) -> None:
    api = cluster.any_api
    check = {
        "Name": "node",
        "Type": "script",
        "Command": "/bin/sh",
        "Args": ["-c", f"test -e {tmp_path}/$NODE || exit 2"],
        "Interval": SECOND,
        "Timeout": 5 * SECOND,
    }
    task = shell(
        SLEEP, Env={"NODE": "${node.unique.name}"}, Services=[service("moved", Checks=[check])]
    )
    job_spec = job("moved", group(task, count=2, Networks=PORT, Migrate={"MinHealthyTime": SECOND}))
    paths = {row["Name"]: f"/v1/node/{row['ID']}" for row in api.get("/v1/nodes")}
    (tmp_path / "client-1").touch()
    api.put(f"{paths['client-2']}/eligibility", {"Eligibility": "ineligible"})
    cluster.run(job_spec)
    api.put(f"{paths['client-2']}/eligibility", {"Eligibility": "eligible"})
    until(
        lambda: api.get("/v1/job/moved/deployment")["Status"] == "successful",
        seconds=30,
        what="the deployment",
    )

    def statuses() -> list[str]:
        return sorted(row.get("Status", "") for row in registered(cluster, "moved"))

    api.put(f"{paths['client-1']}/drain", {"DrainSpec": {"Deadline": 600 * SECOND}})
    until(lambda: statuses() == ["", "failure"], seconds=30, what="the first replacement")
    # Longer than min_healthy_time.
    time.sleep(3)
    assert (statuses(), len(cluster.allocs("moved"))) == (["", "failure"], 3)
    (tmp_path / "client-2").touch()
    until(lambda: not api.get(paths["client-1"])["Drain"], seconds=30, what="the drain's end")
    api.put(f"{paths['client-1']}/eligibility", {"Eligibility": "eligible"})
    cluster.stop_job("moved")


def test_a_dead_nodes_services_are_removed(cluster: RealCluster) -> None:
    # This must run before any server restart, after which silent nodes get a five-minute grace period.
    job_spec = served("orphan")
    job_spec["Constraints"] = [on_node("client-2")]
    cluster.run(job_spec)
    wait_registered(cluster, "orphan", 1)
    agent = cluster.daemon("client-2")
    agent.kill()
    # A node is marked down after its TTL and grace period: at most 30 seconds on an idle machine.
    wait_registered(cluster, "orphan", 0, seconds=90)
    agent.start()
    # Its task either kept running or was replaced on the same node.
    wait_registered(cluster, "orphan", 1, seconds=60)
    cluster.stop_job("orphan")


def test_services_outlive_their_agent_and_an_outage_of_the_servers(cluster: RealCluster) -> None:
    job_spec = served("lasting")
    job_spec["Constraints"] = [on_node("client-1")]
    cluster.run(job_spec)
    (before,) = wait_registered(cluster, "lasting", 1)
    agent = cluster.daemon("client-1")
    agent.kill()
    agent.start()
    until(lambda: agent.log_text().count("node is ready") >= 1, seconds=40, what="the agent")
    assert registered(cluster, "lasting") == [before]
    server = cluster.servers[0]
    server.kill()
    server.start()
    cluster.wait_leader()
    (after,) = wait_registered(cluster, "lasting", 1)
    assert (after["ID"], after["Port"]) == (before["ID"], before["Port"])
    cluster.stop_job("lasting")
