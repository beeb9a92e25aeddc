"""Agents that replace those of the first release migrate its data, and restart no task."""

import tempfile
from pathlib import Path

import pytest

from nomadpy.demo.client import ApiError, until
from nomadpy.demo.cluster import Daemon
from nomadpy.demo.dockerd import Docker
from nomadpy.fsm.formats import HIGHEST, PREVIOUS
from tests.support.real_cluster import Json, RealCluster, contained, group, job, shell
from tests.support.upgrade.joined_cluster import release

RELEASE = "7652b5c"

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def log_format(cluster: RealCluster, server: Daemon) -> int:
    """Return this server's log format, or 0 if it does not respond."""
    try:
        agent_self: Json = cluster.api(server).get("/v1/agent/self")
    except ApiError:
        return 0
    return int(agent_self["stats"]["nomad"].get("log_format", 0))


def test_no_task_restarts_while_all_nodes_are_upgraded(docker: Docker, image: str, tmp_path: Path) -> None:  # fmt: skip
    old = {"PYTHONPATH": str(release(RELEASE, tmp_path / "release"))}
    cluster = RealCluster(Path(tempfile.mkdtemp(prefix="nomadpy-upgrade-")), docker, clients=2)
    script = "echo started $$; exec sleep 3600"
    try:
        cluster.prepare()
        for daemon in (*cluster.servers, *cluster.clients):
            daemon.start(env=old)
        cluster.wait_leader(seconds=40)
        cluster.wait_nodes(2)
        secret = {"Path": "nomad/jobs/plain", "Items": {"password": "of the release"}}
        cluster.any_api.put("/v1/var/nomad/jobs/plain", secret)
        running = {
            alloc["ID"]: alloc
            for job_spec in (
                job("plain", group(shell(script), count=3)),
                job("contained", group(contained(image, script), count=2)),
                job("everywhere", group(shell(script)), kind="system"),
            )
            for alloc in cluster.run(job_spec, count=2 if job_spec["Type"] == "system" else None)
        }
        cluster.any_api.put(
            "/v1/jobs", {"Job": job("report", group(shell("echo done")), kind="batch")}
        )
        cluster.wait_allocs("report", "complete", 1)

        for server in cluster.servers:
            assert log_format(cluster, server) == 3
            assert server.stop() == 0
        for client in cluster.clients:
            assert client.stop() == 0
        for daemon in (*cluster.servers, *cluster.clients):
            daemon.start()
        until(
            lambda: {log_format(cluster, server) for server in cluster.servers} == {PREVIOUS},
            seconds=60,
            what="the migration",
        )
        cluster.wait_nodes(2)
        cluster.any_api.put("/v1/cluster/finalize", {})
        for server in cluster.servers:
            until(
                lambda s=server: log_format(cluster, s) == HIGHEST,
                seconds=60,
                what=f"the newest log format on {server.name}",
            )

        def all_run_on() -> bool:
            now = {a["ID"]: a for a in cluster.any_api.get("/v1/allocations")}
            return all(now[alloc_id]["ClientStatus"] == "running" for alloc_id in running)

        until(all_run_on, seconds=30, what="the tasks to be found again")
        for alloc in running.values():
            state = cluster.alloc(alloc["ID"])["TaskStates"]["main"]
            assert state["StartedAt"] == alloc["TaskStates"]["main"]["StartedAt"]
            assert state["Restarts"] == 0
            assert cluster.wait_log(alloc, "started").count("started") == 1
        assert {a["ID"] for a in cluster.any_api.get("/v1/allocations")} - running.keys() == {
            a["ID"] for a in cluster.allocs("report")
        }
        assert cluster.any_api.get("/v1/var/nomad/jobs/plain")["Items"] == secret["Items"]
        # The new version can control tasks that the old release started.
        for job_id in ("plain", "contained", "everywhere"):
            cluster.stop_job(job_id)
    finally:
        cluster.remove()
