"""Nodes of a real cluster inject faults on request and recover automatically."""

from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from nomadpy.demo.client import ApiError, until
from nomadpy.demo.cluster import Daemon
from tests.support.real_cluster import SECOND, RealCluster, group, job, shell

pytestmark = pytest.mark.real_time


def config_allowing(targets: str) -> str:
    return (
        f"acl {{\n  enabled = true\n}}\nchaos {{\n  enabled = true\n  targets = [{targets}]\n}}\n"
    )


TESTER = """
    operator { capabilities = ["inject-faults"] }
    node { policy = "read" }
    namespace "default" { policy = "read" }
"""
WRITER = 'operator { policy = "write" }\nnode { policy = "write" }\nagent { policy = "write" }'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    running = RealCluster(
        tmp_path_factory.mktemp("cluster"),
        None,
        servers=1,
        clients=1,
        server_extra=config_allowing('"server-1"'),
        client_extra=config_allowing('"client-1", "job/web"'),
    )
    try:
        running.prepare()
        running.start()
        running.wait_leader()
        running.token = until(lambda: bootstrap(running), seconds=30, what="the first token")
        running.wait_nodes(1)
        yield running
    finally:
        running.remove()


def bootstrap(cluster: RealCluster) -> str:
    try:
        return str(cluster.any_api.put("/v1/acl/bootstrap", None)["SecretID"])
    except ApiError:
        return ""


def token(cluster: RealCluster, name: str, rules: str) -> str:
    api = cluster.any_api
    api.put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
    return str(api.put("/v1/acl/token", {"Type": "client", "Policies": [name]})["SecretID"])


def pid_of(daemon: Daemon) -> int:
    """Return the PID that holds the data directory, because the agent may have restarted."""
    return int((daemon.folder / "data" / "agent.lock").read_text(encoding="ascii") or 0)


def state_of(pid: int) -> str:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii")
    except OSError:
        return ""
    return stat.rpartition(")")[2].split()[0]


def fault(cluster: RealCluster, secret: str, kind: str, length_s: int = 1, **kwargs: str) -> str:
    """Request a fault. Return the rejection reason, or ""."""
    caller = cluster.api(cluster.servers[0])
    caller.token = secret
    job_id, where = kwargs.pop("job", ""), "&".join(f"{k}={v}" for k, v in kwargs.items())
    body = {"Fault": kind, "Job": job_id, "Duration": length_s * SECOND}
    try:
        caller.put(f"/v1/agent/fault?{where}", body)
    except ApiError as refused:
        return str(refused)
    return ""


def test_faults_need_permission_and_a_listed_target_and_expire(
    cluster: RealCluster,
) -> None:
    tester, writer = token(cluster, "tester", TESTER), token(cluster, "writer", WRITER)
    (web,) = cluster.run(job("web", group(shell("exec sleep 600"))))
    (other,) = cluster.run(job("other", group(shell("exec sleep 600"))))
    client, server = cluster.clients[0], cluster.servers[0]
    agent, leader = pid_of(client), pid_of(server)

    api, node = cluster.any_api, web["NodeID"]

    assert "Permission denied" in fault(cluster, writer, "kill-agent", node_id=node)
    unlisted = fault(cluster, tester, "kill-task", job="other", node_id=node)
    assert "job/other" in unlisted
    assert "is not among the targets" in unlisted
    assert "between 1 and 300 seconds" in fault(cluster, tester, "kill-agent", 3600, node_id=node)

    cluster.token, management = tester, cluster.token
    assert cluster.command(server, "operator", "fault", "kill-task=web") == "client-1: kill-task\n"
    cluster.token = management

    def restarts(alloc: str) -> int:
        return int(api.get(f"/v1/allocation/{alloc}")["TaskStates"]["main"]["Restarts"])

    until(lambda: restarts(web["ID"]) == 1, seconds=30, what="the task's restart")
    assert restarts(other["ID"]) == 0

    assert not fault(cluster, tester, "pause-agent", 2, node_id=node)
    until(lambda: state_of(agent) == "T", seconds=10, what="the paused agent")
    until(lambda: state_of(agent) in ("S", "R"), seconds=10, what="the agent to go on")

    assert not fault(cluster, tester, "pause-agent", server_id="leader")
    until(lambda: state_of(leader) == "T", seconds=10, what="the paused leader")
    until(lambda: state_of(leader) in ("S", "R"), seconds=10, what="the leader to go on")

    # A killed agent restarts with its state, and its task keeps running.
    assert not fault(cluster, tester, "kill-agent", node_id=node)
    until(lambda: state_of(agent) in ("", "Z"), seconds=20, what="the end of the agent")
    until(
        lambda: pid_of(client) != agent and state_of(pid_of(client)) in ("S", "R"),
        seconds=30,
        what="the agent's next process",
    )
    assert restarts(other["ID"]) == 0


def test_a_fault_whose_process_was_killed_can_still_be_stopped(cluster: RealCluster) -> None:
    api = cluster.any_api
    started = api.put(
        "/v1/agent/fault", {"Fault": "memory-pressure", "Amount": "1MiB", "Duration": 60 * SECOND}
    )
    until(lambda: api.get("/v1/agent/faults")["Faults"], seconds=30, what="the listed fault")
    children = psutil.Process(pid_of(cluster.servers[0])).children()
    (holder,) = (
        child for child in children if "nomadpy.faults.injector.process" in child.cmdline()
    )
    holder.kill()
    assert api.delete(f"/v1/agent/faults/{started['ID']}")["Node"] == "server-1"
    assert api.get("/v1/agent/faults")["Faults"] == []
