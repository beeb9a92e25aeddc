"""Releases keep their images while a real registry moves tags, deletes images and goes down.

test_current_versions.py repeats this with the containerd image store.
"""

import json
import os
import subprocess
import sys

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.registry import running_registry
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
DOCKERD_FLAGS = tuple(os.environ.get("NOMADPY_TEST_DOCKERD_FLAGS", "").split())
LAN_ADDRESS = "10.88.0.1"
UP_WITHOUT_PINS = """
import runpy
from nomadpy.stacks.building.pins import Pinner
Pinner.pins = lambda *_: {}
runpy.run_module("nomadpy", run_name="__main__")
"""


@pytest.fixture(scope="module")
def site():
    with compose_site(f"--insecure-registry={LAN_ADDRESS}/32", *DOCKERD_FLAGS) as running:
        yield running


@pytest.fixture
def app(site, tmp_path, request):
    created = App(site, tmp_path / f"app{request.node.location[1]}")
    yield created
    created.cli("down", "-v", "-name", created.name)


@pytest.fixture
def registry(site):
    with running_registry(LAN_ADDRESS) as running:
        yield running


def node_docker(app, *words):
    return app.run("docker", *words, DOCKER_HOST=app.site.node_docker.endpoint).split()


def version(app, name="db", index=0):
    return app.sh(name, "cat /version", index)


def crash(app, name="db", index=0):
    listing = "ps", "--quiet", f"--filter=name=^{name}-{app.allocations(name)[index]}$"
    count, before = len(app.allocations(name)), node_docker(app, *listing)

    def starts():
        running = node_docker(app, *listing)
        return running and node_docker(app, "inspect", "--format={{.State.StartedAt}}", *running)

    started = starts()
    node_docker(app, "kill", *before)
    wait(lambda: starts() not in ([], started), "the restart")
    wait(lambda: len(app.allocations(name)) == count, "the report of the restart")


def replace_instance(app, name, index=0):
    before = app.allocations(name)
    app.cli("alloc", "stop", before[index])

    def is_replaced():
        current = app.allocations(name)
        return len(current) == len(before) and before[index] not in current

    wait(is_replaced, "the replacement")


def await_copies(app):
    def states():
        return {row["Copy"] for row in app.site.api.get(f"/v1/images/stack/{app.name}")}

    wait(lambda: "pending" not in states(), "the cluster's copies")
    assert states() == {"stored"}, app.site.api.get(f"/v1/images/stack/{app.name}")


def test_a_release_keeps_its_image_until_up_pulls_and_a_rollback_needs_no_registry(app, registry):
    first = registry.publish("db", "1", architectures=("s390x", "amd64", "arm64"))
    app.define({"db": service("data:/data", image=f"{registry.host}/db")}, volumes={"data": {}})
    assert f"{first[7:19]} (built 2024-01-01)" in app.cli("up")
    await_copies(app)
    assert "current" in app.cli("stack", "outdated", app.name)

    second = registry.publish("db", "2", created="2025-02-03T00:00:00Z")
    served = len(registry.requests())
    output = app.cli("up")
    assert "db: unchanged" in output
    assert "copy of" not in output
    assert (version(app), registry.requests()[served:]) == ("1", [])

    assert "nomadpy up -pull -no-deps db" in app.cli("stack", "outdated", app.name, status=2)
    assert [method for method, _, _ in registry.requests()[served:]] == ["HEAD"]

    change = f"{first[7:19]} (built 2024-01-01) -> {second[7:19]} (built 2025-02-03)"
    output = app.cli("up", "-pull", "-no-deps", "db")
    assert change in output
    assert "NEW IMAGE ON EXISTING DATA at /data" in output
    assert change in app.cli("stack", "history", app.name)
    assert version(app) == "2"
    assert "db: unchanged" in app.cli("up", "-pull")

    registry.stop()
    assert "connection refused" in app.cli("stack", "outdated", app.name, status=1)
    assert "No jobs were changed" in app.cli("up", "-pull", status=1)
    node_docker(app, "image", "rm", f"{registry.host}/db@{first}")
    app.cli("stack", "rollback", app.name)
    assert version(app) == "1"
    registry.start()
    crash(app)
    assert version(app) == "1"


@pytest.mark.rotating(4)
def test_an_unpinned_stack_is_pinned_to_the_newest_image_that_it_runs(app, registry):
    registry.publish("web", "11")
    app.define({"web": service(image=f"{registry.host}/web", deploy={"replicas": 2})})
    app.run(sys.executable, "-c", UP_WITHOUT_PINS, "up")
    newest = registry.publish("web", "12", created="2025-01-01T00:00:00Z")
    replace_instance(app, "web", 1)
    registry.publish("web", "13", created="2026-01-01T00:00:00Z")
    containers, served = node_docker(app, "ps", "--quiet"), len(registry.requests())

    output = app.cli("up")
    assert f"The release uses the newest, {newest[7:19]}" in output
    assert (node_docker(app, "ps", "--quiet"), len(registry.requests())) == (containers, served)
    assert len(json.loads(app.cli("stack", "history", "-json", app.name))) == 1
    assert version(app, "web") == "11"
    crash(app, "web")
    assert version(app, "web") == "11"
    replace_instance(app, "web")
    assert version(app, "web") == "12"

    app.cli("up", "-pull")
    assert version(app, "web") == "13"
    app.cli("stack", "rollback", app.name)
    assert version(app, "web") == "12"


@pytest.mark.rotating(4)
def test_a_removed_stack_returns_with_the_image_that_wrote_its_data(app, registry):
    digest = registry.publish("db", "21")
    app.define({"db": service("data:/data", image=f"{registry.host}/db")}, volumes={"data": {}})
    app.cli("up")
    await_copies(app)
    app.cli("down")
    registry.delete_manifest("db", digest)
    registry.publish("db", "22")
    node_docker(app, "image", "prune", "--all", "--force")
    app.cli("up")
    assert version(app) == "21"

    # The containerd image store cannot export an image that shares a layer with one from the cluster.
    app.cli("down", "-v")
    app.cli("up")
    assert version(app) == "22"
    await_copies(app)


@pytest.mark.rotating(4)
def test_stack_deploy_uses_the_namespaces_login_and_can_opt_out_of_copies(app):
    with running_registry(LAN_ADDRESS, login="deploy:s3cret-word") as registry:
        digest = registry.publish("db:1", "31")
        web = {"image": f"{registry.host}/db:1", "init": True, "pull_policy": "always"}
        app.define({"db": web | {"network_mode": "none"}}, **{"x-nomadpy-copy-images": False})
        output = app.cli("stack", "deploy", "-detach")
        assert "Cannot pin" in output
        assert "nomadpy registry login" in output

        login = ["registry", "login", "-username", "deploy", registry.host]
        environment = os.environ | app.site.environment
        command = [sys.executable, "-m", "nomadpy", *login]
        subprocess.run(command, input=b"s3cret-word", env=environment, check=True)
        output = app.cli("stack", "deploy")
        assert digest[7:19] in output
        assert f"no copy of {registry.host}/db:1: the stack has opted out" in output
        registry.publish("db:1", "32")
        assert "stack deploy -pull" in app.cli("stack", "outdated", app.name, status=2)
    assert "No jobs were changed" in app.cli("stack", "deploy", status=1)
    crash(app)
    assert version(app) == "31"
    assert not [row for row in app.site.api.get("/v1/images") if digest in row["Origin"]]
    assert "s3cret-word" not in (app.site.host.data_dir / "agent.log").read_text()


@pytest.mark.rotating(4)
def test_the_daemon_resolves_a_tag_that_the_agent_cannot_reach(app):
    # The agent has a network namespace of its own.
    with running_registry() as registry:
        digest = registry.publish("db", "41")
        app.define({"db": service(image=f"{registry.host}/db")})
        assert digest[7:19] in app.cli("up")
        served = registry.requests()
        app.run("docker", "image", "rm", f"{registry.host}/db@{digest}")
        assert "db: unchanged" in app.cli("up")
        assert registry.requests() == served


def test_a_digest_in_the_file_holds_when_its_tag_moves(app, registry):
    digest = registry.publish("db", "1")
    app.define({"db": service(image=f"{registry.host}/db:latest@{digest}")})
    app.cli("up")
    registry.publish("db", "2")
    assert "fixed by its digest" in app.cli("stack", "outdated", app.name)
    assert "db: unchanged" in app.cli("up", "-pull")
    crash(app)
    assert version(app) == "1"
