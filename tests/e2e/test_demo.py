"""`./run demo` explains each step, exits successfully and cleans up."""

import contextlib
import functools
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo import application
from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.dockerd import Docker
from nomadpy.demo.leftovers import end_processes_of, processes_of, remove_folder
from nomadpy.demo.show import running_demo

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.rotating(4)]

LIMIT_S = 120


@pytest.fixture
def sandbox() -> Iterator[Path]:
    """The demo's temporary directory. Everything that belongs to it is removed after the test."""
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-place-"))
    yield directory
    end_processes_of(directory)
    remove_folder(directory)


def demo(
    place: Path, *options: str, module: str = "nomadpy.demo", **variables: str
) -> subprocess.Popen[str]:
    environment = {k: v for k, v in os.environ.items() if not k.startswith(("NOMAD_", "DOCKER_"))}
    return subprocess.Popen(
        [sys.executable, "-m", module, *options],
        env={**environment, "TMPDIR": str(place), **variables},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def containers(docker: Docker) -> set[str]:
    with contextlib.closing(docker.client()) as client:
        return {c.id for c in client.containers.list(all=True)}


def test_the_demo_shows_containers_processes_and_a_failover_and_leaves_nothing(
    sandbox: Path, docker: Docker
) -> None:
    process = demo(sandbox, "--once", DOCKER_HOST=docker.endpoint)
    output, _ = process.communicate(timeout=LIMIT_S)
    print(output)
    assert process.returncode == 0, output
    assert "3 servers and 3 clients started" in output
    assert (
        len(
            re.findall(
                r"containers on client-\d  container [0-9a-f]{12}  log: container on", output
            )
        )
        == 2
    )
    assert len(re.findall(r"processes  on client-\d  pid \d+  log: process \d+ on", output)) == 2
    assert re.search(
        r"server-\d is the new leader; the next write was accepted \d+\.\d s after", output
    )
    assert "All 4 tasks kept their PIDs and containers" in output
    assert output.rstrip().endswith("Stopped the demo and removed its files.")
    printed_ids = set(re.findall(r"container ([0-9a-f]{12})", output))
    assert len(printed_ids) == 2
    assert not printed_ids & {container_id[:12] for container_id in containers(docker)}
    assert list(sandbox.iterdir()) == []
    assert processes_of(sandbox) == []
    for pid in re.findall(r"pid (\d+)", output):
        assert not Path(f"/proc/{pid}").exists()


def test_without_docker_the_demo_uses_processes_and_ctrl_c_stops_them(sandbox: Path) -> None:
    # A PATH with the tools of the tasks, and without those that dockerd needs.
    tools = sandbox / "bin"
    tools.mkdir()
    for name in ("sh", "sleep", "umount"):
        (tools / name).symlink_to(shutil.which(name) or name)
    process = demo(sandbox, PATH=str(tools), DOCKER_HOST=f"unix://{sandbox}/none")
    assert process.stdout is not None
    output = []
    for line in process.stdout:
        output.append(line)
        if "Press Ctrl-C to stop the demo" in line:
            break
    assert process.poll() is None, "".join(output)
    process.send_signal(signal.SIGINT)
    rest, _ = process.communicate(timeout=LIMIT_S)
    text = "".join(output) + rest
    assert process.returncode == 0, text
    assert "Using processes only: dockerd failed to start" in text
    assert "All 2 tasks kept their PIDs and containers" in text
    assert "export NOMAD_ADDR=https://127.0.0.1:" in text
    assert "Stopping." in rest.splitlines()
    until(lambda: not processes_of(sandbox), seconds=5, what="the last process to end")
    assert [p.name for p in sandbox.iterdir()] == ["bin"]


def test_the_demo_command_offers_a_service_and_login_and_survives_a_leader_loss(
    sandbox: Path,
) -> None:
    process = demo(sandbox, "demo", module="nomadpy")
    assert process.stdout is not None
    text = ""
    for line in process.stdout:
        text += line
        if line.startswith("Press Ctrl-C"):
            break
    assert process.poll() is None, text
    reported = {
        name: re.search(pattern, text)[1]  # type: ignore[index]
        for name, pattern in {
            "api": r"Web UI +http://(\S+)/ui/",
            "ticket": r"ott=(\S+)",
            "service": r"Web service +(\S+)",
            "token": r"NOMAD_TOKEN=(\S+)",
            "leader": r"kill -9 (\d+)",
        }.items()
    }
    api = ApiClient(reported["api"])
    ticket = {"OneTimeSecretID": reported["ticket"]}
    assert (
        api.put("/v1/acl/token/onetime/exchange", ticket)["Token"]["SecretID"] == reported["token"]
    )
    os.kill(int(reported["leader"]), signal.SIGKILL)
    responses = set()

    def every_instance_responded() -> bool:
        with urllib.request.urlopen(reported["service"], timeout=20) as response:
            responses.add(response.read().decode())
        return len(responses) == 3

    until(every_instance_responded, seconds=LIMIT_S, what="three different responses")
    assert responses == {f"Hello from instance {i} of web\n" for i in range(3)}
    # The leader was killed while the other jobs were being submitted.
    application.wait_for_all_jobs(ApiClient(reported["api"], token=reported["token"]))
    process.send_signal(signal.SIGINT)
    rest, _ = process.communicate(timeout=LIMIT_S)
    assert process.returncode == 0, rest
    assert list(sandbox.iterdir()) == []
    assert processes_of(sandbox) == []


def job_logs(api: ApiClient, job: str, stream: str) -> str:
    """The output of a job's tasks, including those of its periodic and dispatched runs."""
    return "".join(
        str(api.get(f"/v1/client/fs/logs/{alloc['ID']}", task=task, type=stream, plain="true"))
        for alloc in api.get("/v1/allocations")
        if alloc["JobID"].partition("/")[0] == job
        for task in alloc["TaskStates"] or ()
    )


def test_a_script_gets_a_running_shop_whose_services_call_each_other() -> None:
    with running_demo() as shop:
        api = ApiClient(shop.address.removeprefix("http://"), token=shop.token)
        assert api.get("/v1/acl/token/self")["Type"] == "management"
        for name in application.JOBS:
            assert f'job "{name}"' in api.get(f"/v1/job/{name}/submission", version="0")["Source"]
        stack = api.get("/ui/api/stack/shop")
        assert (len(stack["Services"]), stack["Current"]) == (len(application.JOBS), [1])
        (user,) = api.get("/ui/api/variable-users/nomad%2Fjobs%2Fworker")["Jobs"]
        (volume,) = api.get("/v1/volumes", type="host")
        (route,) = api.get("/v1/ingress/routes")
        assert (user["ID"], volume["State"], route["Service"]) == ("worker", "ready", "api")
        storefront = ApiClient(f"127.0.0.1:{shop.ports.web}")
        assert storefront.get("/products/ceramic-mug")["price"] == 12
        assert storefront.send("GET", "/missing").status == 404
        assert storefront.send("POST", "/checkout", {"sku": ["x"]}).status == 400

        def place_order():
            reply = storefront.send("POST", "/checkout", {"sku": "ceramic-mug"})
            return reply.status == 201 and reply.body

        order = until(place_order, seconds=LIMIT_S, what="a payment that is not declined")

        def logged(job: str, stream: str, text: str) -> bool:
            return text in job_logs(api, job, stream)

        for expected in (
            ("worker", "stdout", f"order shipped order={order['id']}"),
            ("web", "stderr", "no such page path=/missing"),
            ("loadgen", "stdout", "traffic rate="),
            ("sales-report", "stdout", "report complete"),
            ("send-invoice", "stdout", "invoice sent to=ada@example.com"),
        ):
            until(functools.partial(logged, *expected), seconds=LIMIT_S, what=str(expected))
    assert not shop.cluster.folder.exists()
    assert processes_of(shop.cluster.folder) == []
