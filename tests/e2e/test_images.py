"""Images without a registry: a real cluster whose nodes each have their own Docker daemon."""

import contextlib
import json
import os
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.podman_service import private_podman
from tests.support.real_cluster import RealCluster, contained, group, job, on_node, real_cluster

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

NO_RETRIES = {"RestartPolicy": {"Attempts": 0, "Mode": "fail"}}


@contextlib.contextmanager
def daemon() -> Iterator[PrivateDocker]:
    docker = PrivateDocker()
    try:
        docker.start()
        yield docker
    finally:
        docker.remove()


def docker_cli(docker: PrivateDocker, *words: str, stdin: str = "") -> str:
    command = ["docker", "-H", docker.endpoint, *words]
    env = {**os.environ, "DOCKER_BUILDKIT": "0"}
    done = subprocess.run(command, env=env, input=stdin, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def laptop() -> Iterator[PrivateDocker]:
    """The daemon that builds images. No node uses it."""
    with daemon() as docker:
        import_image(docker.socket)
        yield docker


def build_and_push(
    cluster: RealCluster, laptop: PrivateDocker, directory: Path, text: str
) -> tuple[str, str]:
    """Return the reference and the summary that `image push` prints."""
    (directory / "source").write_text(text)
    (directory / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY source /source\n")
    docker_cli(laptop, "build", "-t", "web", str(directory))
    done = subprocess.run(
        [sys.executable, "-m", "nomadpy", "image", "push", "web"],
        env={
            **os.environ,
            **cluster.environment(cluster.clients[0]),
            "DOCKER_HOST": laptop.endpoint,
        },
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip(), done.stderr


def web(reference: str, name: str = "web", driver: str = "docker", **fields):
    task = contained(reference, "cat /source; sleep 600", Config={"network_mode": "host"})
    return job(name, group({**task, "Driver": driver}, **NO_RETRIES), **fields)


def test_a_pushed_image_runs_after_the_node_that_received_it_is_lost(laptop, tmp_path):
    with contextlib.ExitStack() as stack:
        dockers = [stack.enter_context(daemon()) for _ in range(3)]
        endpoints = [docker.endpoint for docker in dockers]
        cluster = stack.enter_context(real_cluster(servers=1, clients=3, docker_hosts=endpoints))
        api = cluster.any_api
        docker_of = dict(zip((client.name for client in cluster.clients), dockers, strict=True))
        names = {node["ID"]: node["Name"] for node in api.get("/v1/nodes")}

        _, summary = build_and_push(cluster, laptop, tmp_path, "version one\n")
        assert "sent 2 of 2 layers" in summary
        reference, summary = build_and_push(cluster, laptop, tmp_path, "version two\n")
        assert "sent 1 of 2 layers" in summary
        assert "KiB)" in summary
        assert reference.endswith(docker_cli(laptop, "images", "-q", "--no-trunc", "web").strip())
        (listed,) = [image for image in api.get("/v1/images") if image["Reference"] == reference]
        first, second = (names[node] for node in listed["Nodes"])
        (third,) = set(names.values()) - {first, second}

        def prefer(name: str, weight: int) -> dict:
            return {**on_node(name), "Weight": weight}

        (alloc,) = cluster.run(
            web(reference, Affinities=[prefer(first, 100), prefer(second, -100)])
        )
        assert alloc["NodeName"] == first
        cluster.wait_log(alloc, "version two")
        (tag,) = docker_cli(docker_of[first], "images", "--format", "{{.Repository}}").split()
        assert tag == "nomadpy.internal/web"

        # Another namespace cannot run the loaded image by its ID.
        api.put("/v1/namespace/other", {"Name": "other"})
        by_id = web(reference.partition("@")[2], Namespace="other", Constraints=[on_node(first)])
        api.put("/v1/jobs", {"Job": by_id})

        def failed() -> list:
            allocs = api.get("/v1/job/web/allocations", namespace="other")
            return [stub for stub in allocs if stub["ClientStatus"] == "failed"]

        assert "Failed to pull" in json.dumps(until(failed, seconds=90, what="the pull to fail"))

        cluster.daemon(first).kill()

        def replaced() -> list:
            return [
                stub
                for stub in cluster.allocs("web", status="running")
                if stub["ID"] != alloc["ID"]
            ]

        (replacement,) = until(replaced, seconds=120, what="the replacement")
        assert replacement["NodeName"] == third
        cluster.wait_log(replacement, "version two")
        until(
            lambda: all(len(image["Nodes"]) == 2 for image in api.get("/v1/images")),
            seconds=60,
            what="new second copies",
        )
        assert "ready" in cluster.command(cluster.servers[0], "image", "list")
        cluster.command(cluster.servers[0], "job", "stop", "-purge", "-detach", "web")
        assert "Deleted" in cluster.command(cluster.servers[0], "image", "delete", reference)


def test_podman_runs_a_pushed_image_and_both_layouts_produce_the_same_one(laptop, tmp_path):
    with private_podman() as podman:
        plugin = f'plugin "podman" {{\n  config {{\n    socket_path = "unix://{podman.socket}"\n  }}\n}}\n'
        hosts = [f"unix://{tmp_path}/no-docker.sock"]
        with real_cluster(servers=1, clients=1, docker_hosts=hosts, client_extra=plugin) as cluster:
            reference, summary = build_and_push(cluster, laptop, tmp_path, "for podman\n")
            assert "only one node" in summary
            (alloc,) = cluster.run(web(reference, driver="podman"))
            cluster.wait_log(alloc, "for podman")
            cluster.stop_job("web")

            # Docker 25 and later write this layout, as containerd does.
            saved, oci = str(tmp_path / "saved.tar"), str(tmp_path / "oci.tar")
            docker_cli(laptop, "save", "-o", saved, "web:latest")
            ctr = ["ctr", "-a", f"{laptop.root}/containerd/c.sock", "images"]
            subprocess.run([*ctr, "import", "--no-unpack", "--compress-blobs", saved], check=True)
            subprocess.run([*ctr, "export", oci, "docker.io/library/web:latest"], check=True)
            with tarfile.open(oci) as archive:
                assert "oci-layout" in archive.getnames()
            pushed = cluster.command(cluster.servers[0], "image", "push", "-archive", oci, "web")
            assert reference in pushed
