"""Run files and stdout with containers, two clients and TLS, and through the failures of an agent."""

import os
import random
import signal
from pathlib import Path

import pytest

from nomadpy import sdk
from nomadpy.agent.alloc_dir.run_directories import STARTED
from nomadpy.api_client.client import Settings
from tests.support.real_cluster import real_cluster
from tests.support.run_jobs import script_job
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

LINE = "日本語".encode() * 20_000


@pytest.fixture(scope="module")
def cluster(docker):
    grace = 'server {\n  heartbeat_grace = "3m"\n}\n'
    with real_cluster(docker, servers=1, clients=2, server_extra=grace) as running:
        yield running


@pytest.fixture(scope="module")
def client(cluster):
    """Uses the API of the first client, which has to relay every transfer."""
    env = cluster.environment(cluster.clients[0])
    settings = Settings(
        env["NOMAD_ADDR"],
        ca_cert=env["NOMAD_CACERT"],
        client_cert=env["NOMAD_CLIENT_CERT"],
        client_key=env["NOMAD_CLIENT_KEY"],
    )
    with sdk.Client(settings=settings) as client:
        yield client


def printed_by_container(client, image, data, check=True, **config):
    config = {"image": image, "network_mode": "none", **config}
    client.request(
        "PUT", "/v1/jobs", {"Job": script_job(Driver="docker", User="1234", Config=config)}
    )
    run = client.call("work", payload='busybox tee "$OUT/a" <"$IN/dir/a"', inputs={"dir/a": data})
    assert client.read_output(run, "a") == data
    return client.read_stdout(run, check=check), run.instances[0].tasks[0].stdout_problem


def test_a_containers_stdout_is_exact(client, image):
    boundaries = b"".join(b"x" * (16384 + extra) + b"\n" for extra in (-1, 0, 1, 16384))
    data = LINE + b"\n" + boundaries + random.Random(1).randbytes(1_000_000) + b"\n\r\n\nend"
    assert printed_by_container(client, image, data) == (data, "")


@pytest.mark.filterwarnings("ignore::nomadpy.sdk.NomadWarning")
def test_the_result_says_when_docker_may_have_changed_stdout(client, image):
    assert printed_by_container(client, image, LINE + b"\n")[0] == LINE + b"\n"
    for config in ({}, {"logging": {"type": "json-file"}}, {"logging": {"type": "none"}}):
        stdout, problem = printed_by_container(client, image, LINE, check=False, **config)
        assert (stdout == LINE) != bool(problem), config
    with pytest.raises(sdk.RunFailedError, match="Docker did not return the whole log"):
        printed_by_container(client, image, LINE, logging={"type": "none"})


@pytest.mark.parametrize("reboots", [False, True])
def test_a_run_succeeds_only_after_its_second_copy_even_if_the_agent_is_killed(
    cluster, client, tmp_path, reboots
):
    worker, other = cluster.clients
    job = script_job("pinned")
    job["Constraints"] = [
        {"LTarget": "${node.unique.name}", "RTarget": worker.name, "Operand": "="}
    ]
    job["TaskGroups"][0]["ReschedulePolicy"] |= {"Attempts": 1, "Delay": 5 * 10**9}
    client.request("PUT", "/v1/jobs", {"Job": job})
    os.kill(other.pid, signal.SIGSTOP)
    try:
        run = client.start_run(
            "pinned", payload=f'echo $NOMAD_ALLOC_DIR | tee -a {tmp_path}/starts >"$OUT/a"'
        )
        [alloc] = wait(
            lambda: [
                row
                for row in client.allocations(run.run_job_id)
                if row.client_description == "Storing outputs"
            ]
        )
        assert all(state.state != "dead" for state in (alloc.task_states or {}).values())
        assert client.get_run(run).state == "running"
        worker.kill()
    finally:
        os.kill(other.pid, signal.SIGCONT)
    if reboots:
        root = Path((tmp_path / "starts").read_text()).parent
        (root / STARTED).write_text("an earlier boot")
    worker.start()
    output = client.read_output(client.wait_run(run), "a")
    starts = (tmp_path / "starts").read_bytes().splitlines(keepends=True)
    assert len(starts) == (2 if reboots else 1)
    assert output == starts[-1]


@pytest.mark.long
def test_a_large_upload_that_is_rejected_early_reports_the_cause(client, tmp_path):
    with (tmp_path / "large").open("wb") as file:
        file.truncate(5 << 30)
    with pytest.raises(sdk.NotFoundError, match="misspelled"):
        client.start_run("misspelled", inputs=[tmp_path / "large"])
