"""Docker Compose's everyday commands and a scheduled task, in a project's directory."""

import json
import os
import re
import urllib.request

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import IMAGE
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(scope="module")
def site():
    with compose_site() as running:
        yield running


def test_everyday_commands_take_service_names(site, tmp_path):
    app = App(site, tmp_path / "shop")
    app.write(".env", "KEY=from-env")
    dump = service(
        "data:/data",
        command="sh -c 'echo $$KEY >> /data/runs'",
        environment=["KEY"],
        depends_on=["db"],
    )
    dump["x-nomadpy-schedule"] = "@yearly"
    db = service("data:/data", command="sh -c 'echo started; sleep 3600'")
    app.define({"db": db, "dump": dump}, volumes={"data": None})
    app.cli("up", "-d")
    app.cli("job", "periodic", "force", "shop-dump")
    wait(lambda: "dump: The last run succeeded" in app.cli("ps"))
    app.cli("run", "--rm", "-T", "dump")
    assert app.cli("exec", "db", "cat", "/data/runs").split() == ["from-env"] * 2
    app.cli("restart")
    wait(lambda: app.cli("logs").count("started") == 2)
    assert app.cli("logs", "--tail", "1", "db").count("started") == 1
    assert re.search(r"\d\d:\d\d:\d\d.* started", app.cli("logs", "-t", "db"))
    app.sh("db", "touch /scratch")
    app.cli("up", "--detach", "--wait", "--force-recreate")
    assert app.sh("db", "test ! -e /scratch && cat /data/runs").split() == ["from-env"] * 2
    assert "no Compose service with a registry image" in app.cli("outdated")
    app.cli("scale", "-yes", "db=2")
    assert re.search(r"db +2 .* 2/2", app.cli("ps", "db"))
    app.cli("down")
    assert not site.api.get("/v1/jobs", prefix="shop")


def test_only_a_named_service_starts_runs_through_the_task_api(site, tmp_path):
    app = App(site, tmp_path / "media")
    app.write(".env", "KEY=from-env")
    resize = service(
        command="sh -c 'test $$KEY/$$NOMAD_META_width/$$NOMAD_META_format = from-env/640/png'",
        environment=["KEY"],
    )
    resize["x-nomadpy-dispatch"] = {
        "parameters": {"width": None, "format": "png"},
        "callers": ["web"],
        "max_memory": "128m",
    }
    hang = service() | {"x-nomadpy-schedule": {"cron": "@yearly", "time_limit": "3s"}}
    app.define({"web": service(user="1000"), "resize": resize, "hang": hang})
    app.cli("up")
    app.cli("job", "periodic", "force", "media-hang")

    # The image has no curl, so the host's connects to the container's socket.
    script = "test -w /secrets/api.sock && echo $NOMAD_TOKEN $NOMAD_RUNS_RESIZE"
    token, url = app.sh("web", script).split()
    inspect = ["docker", "inspect", "-f", "{{.State.Pid}}", f"web-{app.allocations('web')[0]}"]
    pid = app.run(*inspect, DOCKER_HOST=site.node_docker.endpoint).strip()
    curl = ["curl", "-s", "--unix-socket", f"/proc/{pid}/root/secrets/api.sock"]
    curl += ["--noproxy", "*", "-H", f"Authorization: Bearer {token}"]
    body = json.dumps({"Meta": {"width": "640"}, "MemoryMB": 128})
    run = json.loads(app.run(*curl, "-d", body, f"{url}&wait=2m"))
    assert run["State"] == "succeeded"
    assert app.run(*curl, url.replace("resize", "hang")) == "Permission denied"
    assert "resize: The last run succeeded" in app.cli("ps")
    # Without a width, the service's own command fails.
    app.cli("run", "resize", status=1)
    app.cli("run", "resize", "true")
    assert 'resize: last run: task "resize" exited with code 1' in app.cli("ps")
    assert "resize: unchanged" in app.cli("up")

    wait(lambda: "exceeded max_run_duration" in app.cli("ps", "hang"))
    app.cli("scale", "hang=0")
    status = app.cli("ps", "hang")
    assert "Paused" in status
    assert "The next run" not in status
    app.cli("down")


def test_seeding_a_volume_waits_for_a_run_on_a_full_node(site, tmp_path):
    app = App(site, tmp_path / "full")
    node = site.api.get(f"/v1/node/{site.api.get('/v1/nodes')[0]['ID']}")
    total, reserved = (
        node[key]["Memory"]["MemoryMB"] for key in ("NodeResources", "ReservedResources")
    )
    size = f"{total - reserved}m"
    services = {
        "work": service(mem_limit=size, mem_reservation=size) | {"x-nomadpy-dispatch": True}
    }
    app.define(services)
    app.cli("up")
    run = site.api.put("/v1/job/full-work/runs", {})
    wait(lambda: site.api.get(f"/v1/run/{run['ID']}")["State"] == "running")
    app.write("data/file", "seed")
    app.define(services | {"web": service("./data:/data")})
    with app.started("up") as process:
        assert any("running batch work to finish" in line for line in process.stdout)
        assert site.api.get("/v1/jobs", prefix="seed-volume-")
        site.api.put(f"/v1/run/{run['ID']}/cancel", {})
        print(process.stdout.read())
        assert process.wait() == 0
    assert app.sh("web", "cat /data/file") == "seed"
    app.cli("down")


def test_up_waits_for_a_run_to_free_capacity_and_goes_before_the_queue(site, tmp_path):
    app = App(site, tmp_path / "busy")
    node = site.api.get(f"/v1/node/{site.api.get('/v1/nodes')[0]['ID']}")
    half = f"{node['NodeResources']['Memory']['MemoryMB'] // 2 + 1}m"
    large = service(mem_limit=half, mem_reservation=half)
    services = {"work": large | {"x-nomadpy-dispatch": True}}
    app.define(services)
    app.cli("up")
    first, second = (site.api.put("/v1/job/busy-work/runs", {}) for _ in range(2))
    app.define(services | {"web": large})
    with app.started("up") as process:
        assert any("running batch work to finish" in line for line in process.stdout)
        site.api.put(f"/v1/run/{first['ID']}/cancel", {})
        print(process.stdout.read())
        assert process.wait() == 0
    assert site.api.get(f"/v1/run/{second['ID']}")["State"] == "queued"
    app.cli("down")


def test_a_built_site_is_opened_copied_to_and_redeployed_without_docker(site, tmp_path):
    app = App(site, tmp_path / "blog")
    app.write(
        "Dockerfile",
        f"FROM {IMAGE}\nRUN busybox --install -s /bin && mkdir /files && ln -s /files /link && ln -s scratch /alias && rm /bin/tar /bin/sh",
    )
    app.write("html/index.html", page := os.urandom(100_000).hex())
    web = service(
        "./html:/www:ro",
        build={"context": ".", "network": "none", "args": {"TOKEN": "${TOKEN:?}"}},
        command="httpd -f -p 8000 -h /www",
        environment=["KEY"],
        user="1000",
        tmpfs=["/scratch", "/files/cache"],
    )
    del web["network_mode"]
    app.define({"web": web | {"x-nomadpy-expose": "blog.example.org:8000"}})
    app.cli("up", TOKEN="personal")
    app.cli("env", "set", "KEY=rotated")
    app.cli("redeploy", DOCKER_HOST="unix:///nonexistent")
    assert "web: unchanged" in app.cli("up", TOKEN="personal")
    assert {"KEY=rotated", "A=1"} <= set(app.cli("exec", "-e", "A=1", "web", "env").split())
    assert app.cli("exec", "-u", "0", "web", "id", "-u").strip() == "0"
    with app.started("open") as process:
        url = next(line for line in process.stdout if line.startswith("http://"))
        assert urllib.request.urlopen(url.strip()).read().decode() == page

    (app.directory / "html/index.html").chmod(0o4700)
    for source, destination, path in [
        ("html", "/files", "/files/html/index.html"),
        ("html", "/files/new", "/files/new/index.html"),
        ("html/.", "/link", "/files/index.html"),
        ("html/index.html", "/files/a b", "/files/a b"),
        ("html/index.html", "/files/a b", "/files/a b"),
    ]:
        app.cli("cp", source, f"web:{destination}")
        assert app.cli("exec", "web", "stat", "-c", "%u %a %s", path).strip() == "1000 700 200000"
    for source, destination, path in [
        ("/files", "out", "out/a b"),
        ("/files/new/.", "out/html", "out/html/index.html"),
        ("files/a b", ".", "a b"),
    ]:
        output = app.cli("cp", f"web:{source}", destination)
        assert ("omits the contents of /files/cache," in output) == (source == "/files")
        assert (app.directory / path).read_text() == page
    assert "no such file" in app.cli("cp", "web:/missing", ".", status=1)
    assert "no such directory" in app.cli("cp", "a b", "web:/missing/", status=1)
    assert "a mounted file" in app.cli("cp", "a b", "web:/etc/hostname", status=1)
    assert "in memory" in app.cli("cp", "a b", "web:/alias/new", status=1)
    app.write("scratch/file", "hidden")
    assert "in memory" in app.cli("cp", "scratch", "web:/", status=1)
    assert "read-only" in app.cli("cp", "a b", "web:/www", status=1)

    rules = 'namespace "default" { capabilities = ["list-jobs", "read-job", "alloc-exec"] }'
    site.api.put("/v1/acl/policy/exec", {"Name": "exec", "Rules": rules})
    token = site.api.put("/v1/acl/token", {"Type": "client", "Policies": ["exec"]})["SecretID"]
    app.cli("exec", "web", "true", NOMAD_TOKEN=token)
    for words in ("exec -u 0 web true", "cp web:/files .", "cp html web:/"):
        assert "submit-job" in app.cli(*words.split(), status=1, NOMAD_TOKEN=token)
    app.cli("down", "-name=blog")


def test_scaling_to_zero_keeps_what_a_service_wrote_to_a_project_file(site, tmp_path):
    app = App(site, tmp_path / "wiki")
    app.write("app.conf", "original")
    app.define({"web": service("./app.conf:/app.conf")})
    app.cli("up")
    app.sh("web", "echo written > /app.conf")
    app.cli("scale", "web=0")
    wait(lambda: not app.allocations("web"), "the instance to stop")
    app.cli("scale", "web=1")
    assert app.sh("web", "cat /app.conf") == "written"
    for line in ("redeploy", "scale web=0", "scale web=1"):
        app.cli(*line.split())
    assert app.sh("web", "cat /app.conf") == "written"
    app.cli("down")
