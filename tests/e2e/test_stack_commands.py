"""One-off commands, logs, exec and supplied secrets of a Compose stack, on a cluster with ACLs."""

import json
import os
import pty
import signal
import subprocess
import sys

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
SERVE = "echo $0 started; mkdir -p /www; echo $0 > /www/index.html; exec httpd -f -p 80 -h /www"


def server(name, *volumes, **fields):
    command = ["sh", "-c", SERVE.replace("$", "$$"), name]
    definition = service(*volumes, command=command, **fields)
    del definition["network_mode"]
    return definition


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with compose_site() as running:
        admin = App(running, tmp_path_factory.mktemp("stack") / "admin")
        admin.cli("network", "enable", "-allow-unencrypted")
        yield running


@pytest.fixture(scope="module")
def shop(site, tmp_path_factory):
    app = App(site, tmp_path_factory.mktemp("stack") / "shop")
    app.write("key", "hunter2")
    services = {
        "web": server("web", secrets=["key"], environment={"MODE": "live"}, ports=["8080:80"]),
        "db": server("db", "data:/data"),
        "tool": server("tool", "cache:/data", networks=["other"], deploy={"replicas": 0}),
    }
    sections = {"volumes": {"data": {}, "cache": {}}, "networks": {"other": {}}}
    app.define(services, secrets={"key": {"file": "key"}}, **sections)
    app.cli("up")
    yield app
    app.cli("down")


def start(app, *words, **streams):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    return subprocess.Popen(
        [sys.executable, "-m", "nomadpy", "stack", *words],
        env={**os.environ, **app.site.environment},
        # A shell's background jobs inherit an ignored SIGINT.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        **pipes | streams,
    )


def one_offs(app):
    return [job for job in app.site.api.get("/v1/jobs") if job["ParentID"]]


def containers(app):
    return set(app.run("docker", "ps", "-aq", DOCKER_HOST=app.site.node_docker.endpoint).split())


def test_a_one_off_command_has_the_services_settings_and_its_own_streams(shop):
    script = 'MODE=${MODE}ly; echo ${MODE} "$X" $(cat /run/secrets/key; echo; wget -qO- db web) >&2; cat; exit 7'
    # More than the buffers between the CLI and the container hold.
    data = bytes(range(256)) * 160_000
    process = start(shop, "run", "-env", "X=${MODE}", "shop", "web", "sh", "-c", script)
    out, err = process.communicate(data, timeout=120)
    assert err.decode().endswith("lively ${MODE} hunter2 db web\n")
    assert (process.returncode, out == data) == (7, True)
    assert not one_offs(shop)


def test_logs_exec_and_top_find_services_by_name(shop):
    lines = shop.cli("stack", "logs", "shop", "web", "db").splitlines()
    assert sorted(line.split()[-2] for line in lines) == ["db", "web"]
    assert lines == sorted(lines)
    with start(shop, "logs", "-f", "shop") as process:
        followed = {process.stdout.readline().split()[-2] for _ in range(2)}
        process.kill()
    assert followed == {b"db", b"web"}
    assert shop.cli("stack", "exec", "shop", "db", "cat", "/www/index.html") == "db\n"
    assert "stack run" in shop.cli("stack", "exec", "shop", "tool", "true", status=1)
    health = {row["Job"]: row["Health"] for row in json.loads(shop.cli("top", "-json"))}
    assert health == {"shop-web": "healthy", "shop-db": "healthy"}


@pytest.mark.parametrize(
    "stop", [pytest.param(signal.SIGINT, marks=pytest.mark.long), signal.SIGKILL]
)
def test_a_one_off_command_gets_no_traffic_and_ends_with_the_cli(shop, stop):
    before = containers(shop)
    with start(shop, "run", "shop", "web", "sh", "-c", SERVE, "one-off") as process:
        try:
            assert process.stdout.readline() == b"one-off started\n"
            assert shop.sh("db", "wget -qO-" + " web" * 20).split() == ["web"] * 20
        finally:
            process.send_signal(stop)
        process.communicate(timeout=120)
    if stop == signal.SIGINT:
        assert (process.returncode, one_offs(shop)) == (130, [])
    wait(lambda: containers(shop) <= before, "the container's removal")
    wait(lambda: all(job["Status"] == "dead" for job in one_offs(shop)), "the job's end")
    for job in one_offs(shop):
        shop.cli("job", "stop", "-purge", "-detach", job["ID"])


@pytest.mark.long
def test_a_second_writer_needs_consent(shop):
    write = "shop", "db", "sh", "-c", "echo > /data/row"
    assert "can write to shop-data" in shop.cli("stack", "run", *write, status=1)
    assert "Read-only file system" in shop.cli("stack", "run", "-read-only", *write, status=1)
    shop.cli("stack", "run", "-share-volumes", *write)
    assert shop.sh("db", "ls /data") == "row"
    shop.cli("job", "stop", "shop-db")
    shop.cli("stack", "run", *write)
    shop.cli("job", "start", "shop-db")


@pytest.mark.long
def test_a_service_without_instances_keeps_its_volume_and_network_policy(shop):
    address = shop.sh("db", "ip -4 -o addr show eth0").split()[3].partition("/")[0]
    script = f"touch /data/row; nc -w 2 {address} 80"
    assert "timed out" in shop.cli("stack", "run", "shop", "tool", "sh", "-c", script, status=1)
    controller, terminal = pty.openpty()
    with start(
        shop, "run", "-entrypoint", "sh", "shop", "tool", stdin=terminal, stdout=terminal
    ) as process:
        os.close(terminal)
        while b"#" not in os.read(controller, 1024):
            pass
        os.write(controller, b"test -t 0 && test -f /data/row && exit 9; exit 1\n")
        assert process.wait(120) == 9
    os.close(controller)


@pytest.mark.long
def test_a_mistyped_secret_fails_only_a_canary_and_is_not_a_release(site, tmp_path):
    app = App(site, tmp_path / "bank")

    def deploy(version, status=0):
        check = {"test": "grep -q good /run/secrets/token", "interval": "1s", "retries": 3}
        api = server(version, healthcheck=check, secrets=["token"])
        app.define({"api": api}, secrets={"token": {"external": True}})
        return app.cli("up", status=status)

    def statuses():
        deployments = app.site.api.get("/v1/job/bank-api/deployments")
        return [row["Status"] for row in sorted(deployments, key=lambda row: row["CreateIndex"])]

    def supply(value, *expected):
        before = statuses()
        app.cli("var", "set", "nomad/jobs/bank-api", f"token={value}")
        wait(lambda: statuses() == [*before, *expected], "the secret's deployment")
        wait(lambda: len(app.allocations("api")) == 1, "one instance")

    assert "nomadpy var set nomad/jobs/bank-api token=@FILE" in deploy("v1", status=1)
    app.write("token", "good1")
    app.cli("var", "set", "nomad/jobs/bank-api", "token=@token")
    deploy("v1")
    deploy("v2")
    wait(lambda: len(app.allocations("api")) == 1, "one instance")
    serving = app.allocations("api")
    supply("typo", "failed", "successful")
    assert (app.allocations("api"), app.sh("api", "cat /run/secrets/token")) == (serving, "good1")
    supply("good2", "successful")
    assert "job version" not in app.cli("stack", "history", "bank")
    assert "bank-api: unchanged" in deploy("v2")
    releases = json.loads(app.cli("stack", "history", "-json", "bank"))
    assert [release["Status"] for release in releases] == ["deployed", "deployed"]
    assert "back to release 1" in app.cli("stack", "rollback", "bank")
    read = "cat", "/www/index.html", "/run/secrets/token"
    assert app.cli("stack", "exec", "bank", "api", *read) == "v1\ngood2"
    assert "missing" in app.cli("stack", "run", "bank", "api", "missing", status=127)
    app.cli("down")


@pytest.mark.long
def test_a_service_in_a_profile_runs_without_a_release_and_leaves_only_its_named_volume(
    site, tmp_path
):
    app = App(site, tmp_path / "blog")
    app.write(".env", "PASSWORD=hunter2")
    app.write("tool/Dockerfile", "FROM busybox:local\nVOLUME /scratch\n")
    app.write("dumps/first", "")
    tool = {"build": "tool", "profiles": ["tools"], "env_file": ".env"}
    services = {
        "db": server("db", "data:/var/lib/mysql"),
        "tool": tool | {"volumes": ["notes:/notes"]},
        "repair": tool | {"volumes": ["data:/data"]},
        "dump": tool | {"volumes": ["./dumps:/dumps"]},
    }
    app.define(services, volumes={"data": {}, "notes": {}})
    app.cli("up")

    def stored():
        jobs = site.api.get("/v1/jobs", prefix="blog")
        variables = {row["Path"]: row["ModifyIndex"] for row in site.api.get("/v1/vars")}
        return [job["ID"] for job in jobs], variables

    before = stored()
    script = "echo $PASSWORD $(wget -qO- db) | tee /notes/note; exec sleep 600"
    with start(app, "run", "blog", "tool", "sh", "-c", script, cwd=app.directory) as process:
        try:
            assert process.stdout.readline() == b"hunter2 db\n"
            assert app.cli("run", "--rm", "-read-only", "tool", "cat", "/notes/note").endswith(
                "hunter2 db\n"
            )
            assert not site.api.get("/v1/job/blog-tool/allocations")
        finally:
            process.send_signal(signal.SIGINT)
        process.communicate(timeout=120)
    assert "only writer" in app.cli("run", "repair", "true", status=1)
    app.cli("run", "-read-only", "repair", "true")
    assert "nomadpy up dump" in app.cli("run", "dump", "true", status=1)
    assert stored() == before
    assert app.volumes() == ["blog-data", "blog-notes"]
    app.cli("down")


@pytest.mark.long
def test_updates_run_and_scale_follow_a_volumes_key(site, tmp_path):
    app = App(site, tmp_path / "wiki")
    services = {"web": server("web", "files:/files")}
    app.define(services, volumes={"files": {}})
    app.cli("up")
    assert "x-nomadpy-shared" in app.cli("run", "web", "true", status=1)
    assert "would write to wiki-files" in app.cli("scale", "web=2", status=1)
    app.cli("scale", "-yes", "web=2")
    app.define(services, volumes={"files": {"x-nomadpy-shared": False}})
    app.cli("up")
    wait(lambda: len(app.allocations("web")) == 1, "one writer")
    assert "only one instance" in app.cli("scale", "web=2", status=1)
    running = app.allocations("web")
    app.define(services, volumes={"files": {"x-nomadpy-shared": True}})
    assert "versions overlap" in app.cli("up")
    assert app.allocations("web") == running
    app.cli("run", "web", "sh", "-c", "echo >/files/page")
    assert "would write" not in app.cli("scale", "web=2")
    assert app.sh("web", "ls /files", index=1) == "page"
    app.cli("down")


@pytest.mark.long
def test_a_dnsrr_service_resolves_to_its_own_address_and_keeps_it_through_an_update(site, tmp_path):
    app = App(site, tmp_path / "ring")
    addresses = set()
    for version in ("one", "two"):
        db = server(version, "data:/data", deploy={"endpoint_mode": "dnsrr"})
        app.define({"db": db, "peer": server("peer")}, volumes={"data": {}})
        app.cli("up")
        address = app.sh("db", "ip -4 -o addr show eth0").split()[3].partition("/")[0]
        output = app.sh("peer", "timeout 60 sh -c 'until wget -O- db; do sleep 1; done'")
        assert f"({address}:80)" in output
        assert version in output
        addresses.add(address)
    assert len(addresses) == 1
    app.cli("down")
