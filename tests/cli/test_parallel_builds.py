"""Distinct images are built and uploaded at the same time."""

import os
import signal
import subprocess
import sys
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.importers.target import ImageSource
from nomadpy.local import builds, images
from nomadpy.local.build_order import predecessors
from nomadpy.local.docker_cli import Docker, LocalImage
from nomadpy.local.parallel import Cancellation, Step, run_steps
from nomadpy.models.images import Blob, ImageTarget

pytestmark = pytest.mark.real_time
TIMEOUT_S = 60
_DOCKER = """#!/bin/sh
cd "$(dirname "$0")"
await() { for _ in $(seq 600); do [ -e "$1" ] && return; sleep 0.1; done; exit 9; }
for last; do :; done
case $1 in
    build) tag=${2#--tag=}; echo "$tag" >>builds; echo "$tag" >"id-${3##*:}"; eval "$(sed -n 's/^RUN //p')" && touch "$tag.built" ;;
    image) echo "[{\\"Id\\": \\"$(cat "id-${last##*:}" 2>/dev/null || echo "$last")\\"}]" ;;
    save) touch saving; exec sleep 600 ;;
esac
"""


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A `docker` that runs a Dockerfile's RUN lines in `tmp_path`, and a cluster that accepts every image."""
    (tmp_path / "docker").write_text(_DOCKER)
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.delenv(builds.PARALLEL_LIMIT_VARIABLE, raising=False)
    monkeypatch.setattr(builds, "look_up", lambda *_: ImageTarget())

    def push(_client, _docker, image, name, **_):
        return SimpleNamespace(reference=f"{name}@{image.id}", summary="sent", warning="One copy.")

    monkeypatch.setattr(builds, "push_local", push)
    events = []

    def listen(event):
        assert threading.current_thread() is threading.main_thread()
        events.append(event)

    builder = builds.ImageBuilder(Client(Settings(), listener=listen), "default", attached=True)
    return SimpleNamespace(builder=builder, events=events, directory=tmp_path)


def source(name, script="true", base="scratch", **fields):
    return ImageSource(
        name, name, ("--file=-", "--", "."), f"FROM {base}\nRUN {script}\n", **fields
    )


def test_builds_overlap_and_each_line_names_its_image(site):
    sources = [source("a", "touch a; await b; echo one"), source("b", "touch b; await a; echo two")]
    site.builder.provide_all(sources)
    assert [site.builder.provide(source) for source in sources] == ["a@a", "b@b"]
    assert {"[a] one", "[b] two"} <= set(site.events)
    assert site.events.count("One copy.") == 1


def test_a_shared_base_is_built_once_and_first(site):
    base = source("base", "sleep 0.2")
    users = [
        source(name, f"test -e base.built && touch {name} && await {other}", "base", bases=(base,))
        for name, other in ("ab", "ba")
    ]
    site.builder.provide_all([*users, users[0]._replace(name="copy", tag="copy")])
    assert sorted((site.directory / "builds").read_text().split()) == ["a", "b", "base"]
    assert site.builder.inspected.keys() == {"a", "b", "copy"}


def test_existing_images_are_uploaded_together(site, monkeypatch):
    barrier, push = threading.Barrier(2, timeout=TIMEOUT_S), builds.push_local
    monkeypatch.setattr(builds, "push_local", lambda *a, **k: (barrier.wait(), push(*a, **k))[1])
    site.builder.provide_all([ImageSource(name, name, local_only=True) for name in "aba"])
    assert {"Uploaded a: sent", "Uploaded b: sent"} <= set(site.events)


def test_a_failed_build_stops_the_others(site):
    sources = [
        source("slow", "echo $$ >pid; touch started; exec sleep 600"),
        source("bad", "await started; echo no such file; exit 1"),
        source("later", base="slow"),
    ]
    with pytest.raises(CliError, match=r"The build of bad failed.*\nno such file"):
        site.builder.provide_all(sources)
    with pytest.raises(ProcessLookupError):
        os.kill(int((site.directory / "pid").read_text()), 0)
    assert "Building later" not in site.events


def test_an_interrupt_stops_an_export_and_waits_for_its_cleanup(site):
    docker, cleaned = Docker(), []

    def export(_):
        try:
            docker.run("save", timeout_s=None)
        except CliError:
            cleaned.append("fell back")
        finally:
            cleaned.append(docker.run("image", "rm", "temporary"))

    def interrupt(_):
        script = "while [ ! -e saving ]; do sleep 0.05; done"
        subprocess.run(["sh", "-c", script], cwd=site.directory, check=True, timeout=TIMEOUT_S)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            run_steps(Client(Settings()), [Step(export), Step(interrupt)], 2, docker.cancellation)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert cleaned == ['[{"Id": "temporary"}]\n']


def test_no_more_steps_run_than_the_limit():
    slots, pair = threading.Semaphore(2), threading.Barrier(2, timeout=TIMEOUT_S)

    def step(_):
        assert slots.acquire(blocking=False)
        pair.wait()
        slots.release()

    run_steps(Client(Settings()), [Step(step)] * 20, 2, Cancellation())


def test_a_limit_of_one_builds_in_order_with_dockers_own_output(site, monkeypatch, capfd):
    monkeypatch.setenv(builds.PARALLEL_LIMIT_VARIABLE, "1")
    site.builder.provide_all([source("a", "sleep 0.2; echo one"), source("b", "echo two")])
    assert capfd.readouterr().out == "one\ntwo\n"


def test_the_limit_is_validated(site, monkeypatch):
    monkeypatch.setenv(builds.PARALLEL_LIMIT_VARIABLE, "-1")
    assert builds._limit() == sys.maxsize
    monkeypatch.setenv(builds.PARALLEL_LIMIT_VARIABLE, "0")
    with pytest.raises(CliError, match="Invalid COMPOSE_PARALLEL_LIMIT '0'"):
        site.builder.provide_all([source("a"), source("b", "echo")])


@pytest.mark.parametrize(
    ("text", "is_ordered"),
    [
        ("FROM python:3.12", False),
        ("FROM --platform=$BUILDPLATFORM node:${VERSION:-22} AS build\nCOPY base /", False),
        ("# FROM base\nFROM scratch", False),
        ("from base", True),
        (
            "FROM --platform=linux/amd64 \\\n# A comment\n  docker.io/team/base:latest AS build",
            True,
        ),
        ("ARG IMAGE\nFROM ${IMAGE}", True),
        ("FROM ${REGISTRY}/base:1", True),
        ("FROM scratch\nCOPY --from=base /a /a", True),
        ("FROM scratch\nRUN --mount=type=bind,from=base,target=/a true", True),
        (None, True),
    ],
)
def test_a_build_that_may_read_another_keeps_its_place(tmp_path, text, is_ordered):
    if text:
        (tmp_path / "Dockerfile").write_text(text)
    pair = [source("team/base"), ImageSource("web", "web", ("--", str(tmp_path)))]
    assert predecessors(pair) == predecessors(pair[::-1]) == [set(), {0} if is_ordered else set()]


def test_builds_that_share_a_tag_or_a_context_keep_their_order():
    context = ("--build-context=x=docker-image://a", "--file=-", "--", ".")
    sources = [source("a"), source("a:latest", "echo"), source("b")._replace(build=context)]
    assert predecessors(sources) == [set(), {0}, {0, 1}]


def test_a_layer_that_two_uploads_share_is_exported_once(monkeypatch):
    stored, exported, claims = [], [], images.BlobClaims()
    both_looked = threading.Barrier(2, timeout=TIMEOUT_S)
    is_waiting = threading.Event()
    wait_for = claims._released.wait_for
    claims._released.wait_for = lambda predicate: (is_waiting.set(), wait_for(predicate))

    def look_up(*_):
        if not (blobs := list(stored)):
            both_looked.wait()
        return ImageTarget(blobs=blobs)

    def export(_docker, image, known, *_):
        assert is_waiting.wait(TIMEOUT_S)
        exported.extend(missing := set(image.layers) - known.keys())
        stored.extend(Blob(digest=digest, size=1) for digest in missing)
        return Mock(layers=[])

    monkeypatch.setattr(images, "look_up", look_up)
    monkeypatch.setattr(images, "ImageExport", export)
    monkeypatch.setattr(images, "_Upload", Mock())

    def push(name):
        image = LocalImage(name, root_fs=SimpleNamespace(layers=["base", name]))
        return Step(lambda client: images.push_local(client, Docker(), image, name, claims=claims))

    run_steps(Client(Settings()), [push("a"), push("b")], 2, Cancellation())
    assert sorted(exported) == ["a", "b", "base"]
