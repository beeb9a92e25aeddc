"""A disk fills up while a run's output is stored. Each client has its data on a tmpfs, which is shrunk to its contents."""

import contextlib
import hashlib
import os
import shutil
import signal
import subprocess
from datetime import timedelta

import pytest

from nomadpy import sdk
from nomadpy.api_client.client import Settings
from tests.support.real_cluster import on_node, real_cluster
from tests.support.run_jobs import script_job
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SIZE = "size=4g"
"""Only files take memory. Run files leave 1 GiB free."""


@pytest.fixture(scope="module")
def cluster(docker):
    with real_cluster(docker, servers=1, clients=2) as running, contextlib.ExitStack() as mounts:
        for agent in running.clients:
            agent.stop()
            data = agent.folder / "data"
            saved = data.rename(agent.folder / "saved")
            data.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", SIZE, "tmpfs", data], check=True)
            mounts.callback(subprocess.run, ["umount", "--lazy", data], check=True)
            subprocess.run(["cp", "-a", f"{saved}/.", data], check=True)
            agent.start()
        yield running
        running.stop()


@pytest.fixture(scope="module")
def client(cluster):
    env = cluster.environment(cluster.servers[0])
    settings = Settings(
        env["NOMAD_ADDR"],
        ca_cert=env["NOMAD_CACERT"],
        client_cert=env["NOMAD_CLIENT_CERT"],
        client_key=env["NOMAD_CLIENT_KEY"],
    )
    with sdk.Client(settings=settings) as client:
        register(cluster, client, "work")
        yield client


def register(cluster, client, name, **task):
    job = script_job(name, **task) | {"Constraints": [on_node(cluster.clients[0].name)]}
    job["TaskGroups"][0]["EphemeralDisk"] = {"SizeMB": 200}
    client.request("PUT", "/v1/jobs", {"Job": job})


def resize(agent, option):
    subprocess.run(["mount", "-o", f"remount,{option}", agent.folder / "data"], check=True)


@contextlib.contextmanager
def full_disk(agent):
    resize(agent, f"size={shutil.disk_usage(agent.folder / 'data').used}")
    try:
        yield
    finally:
        resize(agent, SIZE)


def stored_files(agent, pattern="*"):
    return list((agent.folder / "data").glob(f"*/images/default/{pattern}"))


@contextlib.contextmanager
def full_during_a_transfer(agent):
    """Fill the disk once the agent has stored part of a file."""
    wait(lambda: stored_files(agent, "*.part"), "a transfer", every_s=0.002)
    with contextlib.ExitStack() as stack:
        os.kill(agent.pid, signal.SIGSTOP)
        try:
            assert stored_files(agent, "*.part"), "the transfer ended before the disk was full"
            stack.enter_context(full_disk(agent))
        finally:
            os.kill(agent.pid, signal.SIGCONT)
        yield


def start_large_run(client, line):
    """Return the run, and the digest that its output must have."""
    data = f"{line}\n".encode() * 10_000_000
    run = client.start_run("work", payload=f'yes {line} | head -c {len(data)} >"$OUT/large"')
    return run, hashlib.sha256(data).hexdigest()


def check_output(cluster, client, run, digest):
    assert hashlib.sha256(client.read_output(run, "large")).hexdigest() == digest
    for agent in cluster.clients:
        (copy,) = stored_files(agent, digest)
        assert hashlib.sha256(copy.read_bytes()).hexdigest() == digest


def test_a_run_fails_with_the_cause_if_its_own_disk_fills_and_can_be_retried(cluster, client):
    worker, _ = cluster.clients
    run, digest = start_large_run(client, "first")
    with full_during_a_transfer(worker):
        run = client.wait_run(run, check=False)
        assert run.state == "failed"
        assert "Failed to store the outputs" in run.reason
        assert "space" in run.reason
        assert not run.instances[0].outputs
        assert not stored_files(worker, "*.part")
    check_output(cluster, client, client.wait_run(client.retry_run(run)), digest)


def test_a_run_waits_while_the_disk_of_its_second_copy_is_full(cluster, client):
    _, other = cluster.clients
    run, digest = start_large_run(client, "other")
    with full_during_a_transfer(other):
        with pytest.raises(sdk.WaitTimeoutError):
            client.wait_run(run, timeout=timedelta(seconds=8))
        assert not stored_files(other, digest)
    check_output(cluster, client, client.wait_run(run), digest)


@pytest.mark.parametrize("driver", ["raw_exec", "docker"])
def test_the_result_says_when_a_full_disk_lost_stdout(cluster, client, image, driver):
    config = {"image": image, "network_mode": "none"} if driver == "docker" else {}
    register(cluster, client, driver, Driver=driver, Config=config)
    script = 'cd "$NOMAD_ALLOC_DIR"; : >started; until [ -e go ]; do sleep 1; done; echo result'
    run = client.start_run(driver, payload=script)
    (alloc,) = cluster.wait_allocs(run.run_job_id, "running", 1)
    wait((cluster.shared(alloc) / "started").exists, "the task")
    with full_disk(cluster.clients[0]):
        (cluster.shared(alloc) / "go").touch()
        run = client.wait_run(run)
    (task,) = run.instances[0].tasks
    assert task.stdout == ""
    assert "could not write its log" in task.stdout_problem
