"""Images that only the user's `docker login` can pull are pinned like any other.

test_current_versions.py repeats this with the containerd image store.
"""

import base64
import json
import os
import sys
from pathlib import Path

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.registry import running_registry

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]
DOCKERD_FLAGS = tuple(os.environ.get("NOMADPY_TEST_DOCKERD_FLAGS", "").split())
LAN_ADDRESS = "10.88.0.1"
LOGIN = "robot:hunter2"
NO_DOCKER = {"DOCKER_HOST": "unix:///nonexistent", "DOCKER_CONFIG": "/nonexistent"}


@pytest.fixture(scope="module")
def site():
    with compose_site(f"--insecure-registry={LAN_ADDRESS}/32", *DOCKERD_FLAGS) as running:
        yield running


@pytest.fixture
def registry(site, tmp_path, monkeypatch):
    with running_registry(LAN_ADDRESS, login=LOGIN, tls=True) as running:
        monkeypatch.setenv("SSL_CERT_FILE", str(running.ca_file))
        monkeypatch.setenv("no_proxy", "*")
        monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
        log_in(running, LOGIN)
        yield running


@pytest.fixture
def app(site, registry, tmp_path, request):
    created = App(site, tmp_path / f"app{request.node.location[1]}")
    define(created, registry)
    yield created
    created.cli("down", "-v", "-name", created.name)


def define(app, registry, **fields):
    db = service("data:/data", image=f"{registry.host}/db", **fields)
    app.define({"db": db}, volumes={"data": {}})


def log_in(registry, login):
    auths = {registry.host: {"auth": base64.b64encode(login.encode()).decode()}} if login else {}
    Path(os.environ["DOCKER_CONFIG"], "config.json").write_text(json.dumps({"auths": auths}))


def publish(registry, number):
    return registry.publish("db", number, created=f"2025-01-{number:02}T00:00:00Z")


def version(app):
    return int(app.sh("db", "cat /version"))


def test_a_private_image_changes_only_when_up_pulls(app, registry):
    first = publish(registry, 1)
    assert f"{first[7:19]} (built 2025-01-01)" in app.cli("up")
    app.run("docker", "tag", f"{registry.host}/db", "stale")
    assert "current" in app.cli("outdated")

    second = publish(registry, 2)
    registry.delete_manifest("db", first)
    assert f"outdated, now {second[7:19]}" in app.cli("outdated", status=2)
    assert "only `nomadpy up -pull`" in app.cli("redeploy", "-pull", status=1)
    log_in(registry, "robot:expired")
    assert "docker login" in app.cli("outdated", status=1)
    assert "No jobs were changed" in app.cli("up", "-pull", status=1)
    log_in(registry, LOGIN)
    assert "NEW IMAGE ON EXISTING DATA" in app.cli("up", "-pull")
    assert version(app) == 2
    assert second[7:19] in app.cli("stack", "history")

    running = app.allocations("db")
    app.run("docker", "tag", "stale", f"{registry.host}/db")
    served = len(registry.requests())
    app.cli("up")
    app.cli("up", **NO_DOCKER)
    app.cli("redeploy")
    assert registry.requests()[served:] == []
    app.cli("up", "-pull")
    assert app.allocations("db") == running

    registry.stop()
    app.cli("rollback")
    assert version(app) == 1


def test_stack_deploy_uses_the_login_and_the_registry_as_dockers_flags_say(app, registry):
    def deploy(*flags):
        return app.cli("stack", "deploy", "--with-registry-auth", *flags, app.name)

    publish(registry, 1)
    deploy()
    publish(registry, 2)
    served = len(registry.requests())
    assert "Monitoring" not in deploy("--resolve-image", "never", "--quiet")
    assert (version(app), registry.requests()[served:]) == (1, [])
    deploy("--resolve-image", "always", "--detach=false")
    assert version(app) == 2
    assert app.site.api.get("/v1/vars", prefix="nomad/registries") == []


def test_a_stack_returns_with_its_pinned_image_even_if_the_upload_is_gone(app, registry):
    publish(registry, 3)
    app.cli("up")
    job = app.site.api.get(f"/v1/job/{app.name}-db")
    app.cli("down")
    app.cli("image", "delete", job["TaskGroups"][0]["Tasks"][0]["Config"]["image"])
    publish(registry, 4)
    app.run("docker", "pull", f"{registry.host}/db")
    app.cli("up")
    assert version(app) == 3
    define(app, registry, pull_policy="always")
    app.cli("up")
    assert version(app) == 4


def test_an_unpinned_upload_is_pinned_to_what_runs(app, registry):
    publish(registry, 5)
    app.run("docker", "pull", f"{registry.host}/db")
    define(app, registry, pull_policy="never")
    app.cli("up")
    running = app.allocations("db")
    publish(registry, 6)
    app.run("docker", "pull", f"{registry.host}/db")
    define(app, registry)
    assert "your copy is not used" in app.cli("up")
    assert app.allocations("db") == running
    assert "did not record its digest" in app.cli("outdated", status=1)


def test_pull_never_deploys_a_stale_copy_to_a_new_stack(app, registry):
    publish(registry, 7)
    app.run("docker", "pull", f"{registry.host}/db")
    publish(registry, 8)
    log_in(registry, "robot:expired")
    app.cli("up", "-pull", status=1)
    log_in(registry, "")
    login = f"{sys.executable} -m nomadpy registry login -username robot {registry.host}"
    app.run("sh", "-c", f"echo hunter2 | {login}")
    assert "Uploaded" not in app.cli("up", "-pull")
    assert version(app) == 8


def test_an_image_that_docker_cannot_export_names_the_way_out(app, registry):
    registry.publish("other", 9)
    app.run("docker", "pull", f"{registry.host}/other")
    registry.gzip_level = 6
    publish(registry, 10)
    # This namespace lacks the shared layer.
    done = app.attempt(
        sys.executable, "-m", "nomadpy", "up", "-dry-run", "-build", "-namespace=empty"
    )
    assert done.returncode == 0 or "run `nomadpy registry login`" in done.stdout
