"""`up` from a machine whose Docker, CPU and logins differ from the node's.

test_current_versions.py repeats this with the containerd image store and buildx.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import time

import pytest

from nomadpy.local.image_export import MIN_SKIPPED_BYTES
from tests.support.agent.image_registry import registry
from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.network_namespaces import own_host
from tests.support.partners import debian_program

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]
DOCKERD_FLAGS = tuple(os.environ.get("NOMADPY_TEST_DOCKERD_FLAGS", "").split())
CHECK = {"test": ["CMD", "echo"], "interval": "1s"}


@pytest.fixture(scope="module")
def site():
    with compose_site(*DOCKERD_FLAGS) as running:
        yield running


@pytest.fixture
def app(site, tmp_path, request, monkeypatch):
    created = App(site, tmp_path / f"app{request.node.location[1]}")
    plugins = {"cliPluginsExtraDirs": os.environ["PATH"].split(os.pathsep)[:1]}
    (tmp_path / "config.json").write_text(json.dumps(plugins))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    yield created
    created.cli("down", "-name", created.name)


def up_and_count_exports(app, *flags, **variables):
    since = f"--since={time.time()}"
    output = app.cli("up", *flags, **variables)
    events = app.run(
        "docker", "events", since, f"--until={time.time()}", "--format={{.Action}}"
    ).split()
    return output, events.count("save"), "push" in events


def test_a_shared_build_is_exported_once_and_then_only_where_it_changes(app):
    app.write("large", "x" * MIN_SKIPPED_BYTES)
    app.write("page", "one")
    app.write(
        "Dockerfile",
        f"FROM {IMAGE}\nCOPY large /\nCOPY page /\nENV A=1\nUSER nobody\nWORKDIR /tmp\nSTOPSIGNAL INT\nHEALTHCHECK CMD true\n",
    )
    app.define({"a": service(build="."), "b": service(build=".")})
    output, *exports = up_and_count_exports(app)
    assert (output.count("Building app"), exports) == (1, [1, False])
    before = app.allocations("a")
    assert up_and_count_exports(app)[1:] == (0, False)
    assert app.allocations("a") == before

    app.write("page", "two")
    output, *exports = up_and_count_exports(app)
    assert exports[0] == 0
    assert "unchanged" in app.cli("up")
    settings = "--format={{with .Config}}{{.Env}} {{.User}} {{.WorkingDir}} {{.StopSignal}} {{json .Healthcheck}}{{end}}"
    on_node = {"DOCKER_HOST": app.site.node_docker.endpoint}
    loaded = app.run(
        "docker", "inspect", "--format={{.Image}}", f"a-{app.allocations('a')[0]}", **on_node
    ).strip()
    assert app.run("docker", "inspect", settings, loaded, **on_node) == app.run(
        "docker", "inspect", settings, f"{app.name}-a"
    )
    assert "sent 1 of " in output
    assert "nomadpy-export" not in app.run("docker", "images", "--digests")
    for name in "ab":
        assert (
            app.cli("stack", "exec", "-i=false", "-t=false", app.name, name, "cat", "/page")
            == "two"
        )
    assert "with all layers" not in (app.site.host.data_dir / "agent.log").read_text()


def test_a_build_is_deployed_although_another_user_moves_its_tag(app, tmp_path):
    app.write("Dockerfile", f"FROM {IMAGE}\nCOPY page /\n")
    app.write("page", "own")
    app.define({"web": service(build=".")})
    docker = shutil.which("docker")
    wrapper = tmp_path / "bin/docker"
    wrapper.parent.mkdir()
    move = f'[ "$1" != build ] || {docker} tag {IMAGE} {app.name}-web'
    wrapper.write_text(f'#!/bin/sh\n{docker} "$@" || exit\n{move}\n')
    wrapper.chmod(0o755)
    app.cli("up", PATH=f"{wrapper.parent}:{os.environ['PATH']}")
    assert app.sh("web", "cat /page") == "own"
    assert "nomadpy-build" not in app.run("docker", "images")


def test_distinct_builds_overlap_and_send_their_common_layer_once(app):
    app.write("base/Dockerfile", f"FROM {IMAGE}\nCOPY Dockerfile /{app.name}\n")
    app.run("docker", "build", "--tag=common:1", "base")
    for name in "ab":
        app.write(f"{name}/Dockerfile", "FROM common:1\nCOPY page /\n")
        app.write(f"{name}/page", f"{app.name} {name}")
    app.define({name: service(build=name) for name in "ab"})
    output = app.cli("up", "-verbose")
    assert output.rindex("Building app") < output.index("Uploaded ")
    assert f"[{app.name}-b] " in output
    assert output.count("sent 1 of ") == 1
    for name in "ab":
        assert app.sh(name, "cat /page") == f"{app.name} {name}"


def test_a_local_image_needs_no_pull_policy_and_no_existing_namespace(app, monkeypatch):
    monkeypatch.setenv("NOMAD_NAMESPACE", "new")
    with registry() as images:
        app.run("docker", "tag", IMAGE, f"{images.host}/unpublished:1")
        app.run("docker", "pull", public := images.push("public", "1"))
        app.define(
            {
                "a": service(image=f"{images.host}/unpublished:1"),
                "b": service(image=public, healthcheck=CHECK),
            }
        )
        app.cli("up")
    assert [
        image["Name"]
        for image in app.site.api.get("/v1/images", namespace="new")
        if not image["Origin"]
    ] == ["unpublished"]


def test_an_image_for_another_cpu_changes_no_job(app):
    app.write("Dockerfile", "FROM scratch\nCOPY Dockerfile /\n")
    app.define({"a": service(build=".")})
    output = app.cli("up", status=1, DOCKER_DEFAULT_PLATFORM="linux/s390x")
    assert "is for s390x, but its nodes are" in output
    assert app.site.api.get("/v1/jobs", prefix=app.name) == []


def test_a_private_image_is_uploaded_or_pulled_with_the_namespaces_login(app):
    def piped(password, *words, **options):
        return app.run("sh", "-c", f"echo {password} | {shlex.join(words)}", **options)

    def deploy(version, *flags, **options):
        app.define(
            {"a": service(image=images.push("private", version, says=version), healthcheck=CHECK)}
        )
        return app.cli("up", *flags, **options)

    with registry() as images:
        images.login = "robot:hunter2"
        login = sys.executable, "-m", "nomadpy", "registry", "login", "-username=robot", images.host
        assert "rejected the login" in piped("wrong", *login, status=1)
        piped("hunter2", *login)
        # Only the node's Docker can both reach this registry and log in, so nothing can list the image's volumes.
        assert "cannot be checked for VOLUME" in deploy("1", status=1)
        assert "Uploaded" not in deploy("1", "-allow-data-loss")
        assert app.sh("a", "cat /says") == "1"
        assert "registry login -namespace other" in deploy(
            "2", "-namespace=other", "-allow-data-loss", status=1
        )
        app.cli("registry", "logout", images.host)

        piped("hunter2", "docker", "login", "-u", "robot", "--password-stdin", images.host)
        assert "your copy is uploaded" in deploy("2", "-namespace=other")
        assert "No registry logins" in app.cli("registry", "list", "-namespace=*")
        app.cli("down", "-namespace=other")
    assert "hunter2" not in (app.site.host.data_dir / "agent.log").read_text()


@pytest.fixture
def build_host(app, tmp_path, monkeypatch):
    """A Docker daemon in another network, which `ssh builder` reaches through a real sshd."""
    sshd, docker = (
        debian_program("openssh-server", "sshd", "usr/sbin"),
        PrivateDocker(flags=DOCKERD_FLAGS),
    )
    with own_host():
        docker.start()
    import_image(docker.socket)
    key, pid = tmp_path / "key", (docker.root / "docker.pid").read_text()
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key], check=True)
    files = {
        "passwd": f"root:*:0:0::{tmp_path}:/bin/sh\nsshd:*:65534:65534::/:/bin/false",
        "sshd_config": f"HostKey {key}\nAuthorizedKeysFile {key}.pub\nStrictModes no\nSetEnv DOCKER_HOST={docker.endpoint}",
        "serve": f"mount --bind {tmp_path}/passwd /etc/passwd; mount -t tmpfs tmpfs /run; mkdir /run/sshd\n"
        f"exec {sshd} -i -f {tmp_path}/sshd_config",
        "ssh_config": f"ProxyCommand nsenter -n -t {pid} unshare -m sh -e {tmp_path}/serve\nIdentityFile {key}\n"
        f"UserKnownHostsFile {tmp_path}/known\nStrictHostKeyChecking accept-new",
        "ssh": f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path}/ssh_config "$@"',
    }
    for name, text in files.items():
        (tmp_path / name).write_text(f"{text}\n")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    yield docker
    docker.remove()


def test_a_machine_without_a_daemon_builds_over_ssh(app, build_host, tmp_path):
    no_daemon = f"unix://{tmp_path}/none.sock"
    app.write("Dockerfile", f"FROM {IMAGE}\nCOPY page /\nVOLUME /data\n")
    app.define({"a": service(build=".")})
    assert "NOMADPY_BUILD_HOST" in app.cli("up", status=1, DOCKER_HOST=no_daemon)
    for page in "one", "two":
        app.write("page", page)
        app.cli("up", "-build-host=root@builder", DOCKER_HOST=no_daemon)
        assert app.sh("a", "cat /page") == page
    assert app.volumes()
    saves = "--since=0", f"--until={time.time()}", "--filter=event=save"
    assert app.run("docker", "events", *saves, DOCKER_HOST=build_host.endpoint) == ""
