"""Five applications give the same answers under Docker Compose and after `nomadpy up` on three nodes.

Each node has its own Docker daemon, and none of them has the images. The tests share the cluster and run in order.
"""

import contextlib
import http.client
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.docker_daemon import PrivateDocker, import_image
from tests.support.lan_hosts import lan
from tests.support.partners import partner
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

APPLICATIONS = Path(__file__).parents[1] / "importers" / "applications"
RESPONSES = {
    "shop": (18001, "hello 1000\nversion 1\n"),
    "names": (18002, "key_store stored\nmain_store stored\nstore.internal.example stored\n"),
    "storage": (
        18003,
        'migrated\ncolor = "{{ blue }}"\nroot:x:0:0::/:/bin/sh\n755 0\n644 0\n'
        "cache is writable\nsettings are read-only\n",
    ),
    "tiers": (18004, "api: 3 rows\nexporter: 3 rows\ndb: unreachable\n"),
    "lifecycle": (18005, "started\nfed\n"),
}
"""Each probe's port and answer, which is also checked against Docker Compose."""


@pytest.fixture(scope="module")
def compose_program():
    return partner("docker-compose")


@pytest.fixture(scope="module")
def site(compose_program, tmp_path_factory):
    with contextlib.ExitStack() as cleanup:
        daemons = [PrivateDocker() for _ in range(4)]
        for daemon in daemons:
            cleanup.callback(daemon.remove)
        add_host = cleanup.enter_context(lan())
        hosts = [add_host(f"h{number}", 10 + number) for number in (1, 2, 3)]
        for daemon in daemons:
            daemon.start()
        import_image(daemons[3].socket)
        for host, daemon in zip(hosts, daemons, strict=False):
            host.configure(
                f'plugin "docker" {{\n  config {{\n    endpoint = "{daemon.endpoint}"\n  }}\n}}\n'
            )
        server = hosts[0]
        server.init()
        api = server.api()
        # CNI keeps address leases in one directory per subnet, which concurrent tests must not share.
        settings = {"AllowUnencrypted": True, "CIDR": "10.193.0.0/16"}
        api.put("/v1/network/configuration", api.get("/v1/network/configuration") | settings)
        # So that the services of an application talk across nodes.
        api.put("/v1/operator/scheduler/configuration", {"SchedulerAlgorithm": "spread"})
        for host in hosts[1:]:
            host.join(server, "-node", host.name)
        wait(
            lambda: sum(bool(n["Backend"]) for n in api.get("/v1/network/status")["Nodes"]) == 3,
            "all nodes to join",
        )
        environment = {
            **os.environ,
            "DOCKER_HOST": daemons[3].endpoint,
            "NOMAD_ADDR": f"https://{server.address}:4646",
            "NOMAD_CACERT": str(next(server.config_dir.glob("nomad*-ca.pem"))),
            "NOMAD_TOKEN": server.admin_token(),
        }
        directory = tmp_path_factory.mktemp("applications")
        yield SimpleNamespace(
            hosts=hosts, api=api, environment=environment, folder=directory, compose=compose_program
        )


def run(site, folder, *words, status=0):
    done = subprocess.run(
        words,
        cwd=site.folder / folder,
        env=site.environment,
        text=True,
        timeout=400,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    print("$", *words, f"\n{done.stdout}")
    assert done.returncode == status
    return done.stdout


def nomadpy(site, folder, *words, status=0):
    return run(site, folder, sys.executable, "-m", "nomadpy", *words, status=status)


def get(host, port, path="/cgi-bin/probe", **headers):
    with contextlib.closing(http.client.HTTPConnection(host, port, timeout=20)) as connection:
        try:
            connection.request("GET", path, headers=headers)
            return connection.getresponse().read().decode()
        except (OSError, http.client.HTTPException) as error:
            return repr(error)


def expect(response, *request, **headers):
    with contextlib.suppress(TimeoutError):
        wait(lambda: get(*request, **headers) == response, response)
    assert get(*request, **headers) == response


@pytest.mark.parametrize("name", RESPONSES)
def test_an_application_behaves_as_it_does_under_docker_compose(site, name):
    port, response = RESPONSES[name]
    for directory in (f"compose/{name}", name):
        shutil.copytree(APPLICATIONS / name, site.folder / directory)
    run(site, f"compose/{name}", site.compose, "up", "--detach")
    expect(response, "127.0.0.1", port)
    run(site, f"compose/{name}", site.compose, "down", "--volumes")
    assert f"http://{site.hosts[0].address}:{port}" in nomadpy(site, name, "up")
    for host in site.hosts:
        expect(response, host.address, port)
    if name != "shop":
        nomadpy(site, name, "down")
        allocs = [
            alloc for alloc in site.api.get("/v1/allocations") if alloc["JobID"].startswith(name)
        ]
        assert "running" not in {alloc["ClientStatus"] for alloc in allocs}


def test_a_source_change_sends_one_layer_and_loses_no_request(site):
    address = site.hosts[1].address
    expect("version 1\n", address, 80, "/", Host="shop.example")
    requests = {
        "published port": lambda: get(address, 18080, "/"),
        "ingress": lambda: get(address, 80, "/", Host="shop.example"),
        "service name": lambda: get(address, 18001).removeprefix("hello 1000\n"),
    }
    seen, stop = {path: [] for path in requests}, threading.Event()

    def request_loop(path):
        while not stop.is_set():
            seen[path].append(requests[path]())
            time.sleep(0.03)

    def old_instance_is_gone():
        allocs = site.api.get("/v1/job/shop-web/allocations")
        return sum(alloc["ClientStatus"] == "running" for alloc in allocs) == 1

    threads = [threading.Thread(target=request_loop, args=[path]) for path in requests]
    for thread in threads:
        thread.start()
    try:
        (site.folder / "shop/web/index.html").write_text("version 2\n")
        output = nomadpy(site, "shop", "up")
        wait(old_instance_is_gone, "the old instance to stop")
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    print({path: len(responses) for path, responses in seen.items()})
    assert re.search(r"Uploaded shop-web: .*\b1 of 2 layers", output)
    assert "shop-probe: unchanged" in output
    for path, responses in seen.items():
        assert set(responses) == {"version 1\n", "version 2\n"}, path


def test_volumes_outlive_down_and_a_finished_service_runs_on_each_up(site):
    port, response = RESPONSES["storage"]
    for runs in (1, 2):
        nomadpy(site, "storage", "up")
        expect("migrated\n" * runs + response, site.hosts[0].address, port)


def test_a_job_file_is_built_and_down_keeps_the_users_variables(site):
    directory = site.folder / "plain"
    shutil.copytree(APPLICATIONS / "shop/web", directory)
    shutil.copy(APPLICATIONS / "site.nomad.hcl", directory)
    nomadpy(site, "plain", "var", "put", "nomad/jobs/site/web", "key=value")
    assert f"http://{site.hosts[0].address}:18006" in nomadpy(site, "plain", "up")
    expect("version 1\n", site.hosts[0].address, 18006, "/")
    assert 'Removed job "site"' in nomadpy(site, "plain", "down")
    assert site.api.get("/v1/var/nomad/jobs/site/web")["Items"] == {"key": "value"}


def test_disallowed_options_name_the_setting_and_a_crash_fails_up(site):
    (site.folder / "bad").mkdir()
    file = site.folder / "bad/compose.yaml"
    file.write_text("services: {a: {image: 'busybox:local', cap_add: [NET_ADMIN]}}")
    assert re.search(r"stack grant .* cap=net_admin", nomadpy(site, "bad", "up", status=1))
    assert not site.api.get("/v1/jobs", prefix="bad")
    file.write_text("services: {a: {image: 'busybox:local', expose: [80], command: 'false'}}")
    with subprocess.Popen(
        [sys.executable, "-um", "nomadpy", "up"],
        cwd=file.parent,
        env=site.environment,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as up:
        advice = next(line for line in up.stdout if "keeps exiting" in line)
        nomadpy(site, "bad", "deployment", "fail", "-detach", advice.split()[-1])
        assert 'Stack "bad" did not deploy' in up.stdout.read()
    assert up.returncode == 1
    file.write_text("services: {a: {image: 'busybox:local', command: 'true'}}")
    assert "job stop -purge bad-a" in nomadpy(site, "bad", "up", status=1)


def test_a_crash_without_ports_fails_up_and_the_plan_hides_its_command(site):
    (site.folder / "once").mkdir()
    for secret in ("hunter2", "hunter3"):
        command = f"[sh, -c, 'sleep 1; exit 3', {secret}]"
        text = f"services: {{a: {{image: 'busybox:local', command: {command}}}}}"
        (site.folder / "once/compose.yaml").write_text(text)
        printed = nomadpy(site, "once", "up", status=1)
        assert 'Job "once-a" has failed' in printed
        assert "hunter" not in printed


def test_a_quota_counts_all_the_memory_of_a_service_without_a_limit(site):
    limit = {"Region": "global", "RegionLimit": {"MemoryMB": 1500}}
    site.api.put("/v1/quota/small", {"Name": "small", "Limits": [limit]})
    site.api.put("/v1/namespace/team", {"Name": "team", "Quota": "small"})
    (site.folder / "greedy").mkdir()
    file = site.folder / "greedy/compose.yaml"
    text = "services: {a: {image: 'busybox:local', command: sleep 600, scale: %d, environment: [KEY=%s]}}"
    file.write_text(text % (1, "old-s3cret"))
    assert "reserves 1024 MiB" in nomadpy(site, "greedy", "up", "-namespace=team")
    file.write_text(text % (2, "new-s3cret"))
    output = nomadpy(site, "greedy", "up", "-namespace=team", status=2)
    assert ("quota" in output.lower(), "environment KEY" in output, "s3cret" in output) == (
        True,
        True,
        False,
    )


def test_without_the_cluster_network_up_uses_upstreams_and_reports_it(site):
    shutil.copytree(APPLICATIONS / "shop", site.folder / "fallback")
    nomadpy(site, "fallback", "down", "-name=shop")
    nomadpy(site, "fallback", "network", "disable")
    assert "services connect through upstreams" in nomadpy(site, "fallback", "up")
    port, response = RESPONSES["shop"]
    expect(response, site.hosts[0].address, port)
