"""How `up` and `postgres create` build and upload images."""

import gzip
import hashlib
import os
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.importers.target import ImageSource
from nomadpy.local import builds, images
from nomadpy.postgres import record
from nomadpy.postgres.changes import Changes, provide_image
from tests.cli.test_image_archive import saved


def test_a_service_gets_the_image_that_a_later_service_builds(monkeypatch):
    pushed = SimpleNamespace(reference="uploaded", summary="", warning="")
    monkeypatch.setattr(builds, "push_local", lambda *_, **__: pushed)
    monkeypatch.setattr(builds, "look_up", lambda *_: builds.ImageTarget())
    monkeypatch.setattr(builds.ImageBuilder, "_built", lambda *_: builds.LocalImage("id"))
    sources = [ImageSource("worker", "app"), ImageSource("web", "app", build=(".",))]
    builder = builds.ImageBuilder(Client(Settings()), "default")
    builder.build_all(sources)
    assert [builder.provide(source) for source in sources] == ["uploaded", "uploaded"]


@pytest.fixture
def platforms(monkeypatch):
    """Return the --platform flags of each `docker build`. The default pool is arm64, and the pool "x86" is not."""
    flags = []

    def popen(command, **_):
        flags.append([word for word in command if word.startswith("--platform")])
        return MagicMock(**{"__enter__.return_value": SimpleNamespace(stdout=[], returncode=0)})

    target = builds.ImageTarget(architectures={"": ["arm64"], "arm": ["arm64"], "x86": ["amd64"]})
    monkeypatch.delenv("DOCKER_DEFAULT_PLATFORM", raising=False)
    monkeypatch.setattr(builds, "look_up", lambda *_: target)
    monkeypatch.setattr(builds, "builder", lambda _: Mock(environment={}))
    monkeypatch.setattr(builds, "shutil", Mock())
    monkeypatch.setattr(builds, "subprocess", Mock(Popen=popen))
    monkeypatch.setattr(builds.ImageBuilder, "_upload", lambda *_: "uploaded")
    return flags


def test_an_image_is_built_for_the_nodes_cpu_unless_it_names_a_platform(platforms):
    builder = builds.ImageBuilder(Client(Settings()), "default")
    builder.provide(ImageSource("web", "web", build=(".",)))
    builder.provide(ImageSource("old", "old", build=("--platform=linux/arm/v7", ".")))
    assert platforms == [["--platform=linux/arm64"], ["--platform=linux/arm/v7"]]


@pytest.mark.parametrize(("pool", "cpu"), [("arm", "arm64"), ("x86", "amd64")])
def test_a_databases_image_is_built_for_its_node_pool(platforms, pool, cpu):
    database = record.new("db", "default")
    database.node_pool = pool
    provide_image(Client(Settings()), database, Changes())
    assert platforms == [[f"--platform=linux/{cpu}"]]


@pytest.mark.parametrize("is_text", [True, False])
def test_an_upload_is_compressed_if_that_saves_space(tmp_path, monkeypatch, is_text):
    monkeypatch.setattr(images, "FAST_LINK_BYTES_PER_S", float("inf"))
    layer = b"text " * 2000 if is_text else os.urandom(10_000)
    digest = f"sha256:{hashlib.sha256(layer).hexdigest()}"
    status = {"Reference": "r", "Missing": [], "Busy": False, "Copies": 1, "WantedCopies": 1}
    client = Mock()
    client.put.side_effect = [status | {"Missing": [digest]}, status]
    client.raw.return_value = SimpleNamespace(status=200, body=b'{"Offset": 10000}')
    images.push_archive(client, saved(tmp_path / "image.tar", {"layer": layer}), "web")
    sent = client.raw.call_args.kwargs
    assert sent["headers"].get("Content-Encoding") == ("gzip" if is_text else None)
    assert (gzip.decompress(sent["data"]) if is_text else sent["data"]) == layer
