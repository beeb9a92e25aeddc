"""How `up` and `postgres create` build and upload images."""

import gzip
import hashlib
import json
import os
import threading
import zlib
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock
from urllib.parse import parse_qs

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.importers.target import ImageSource
from nomadpy.local import builds, images, registries
from nomadpy.models.registries import parse_image
from nomadpy.postgres import record
from nomadpy.postgres.changes import Changes, provide_image
from tests.cli.test_image_archive import saved
from tests.support.agent.image_registry import registry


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
    monkeypatch.setattr(builds, "builder", lambda _: MagicMock(environment={}))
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


@pytest.mark.parametrize(
    ("compress_s", "link_mb_per_s", "compressed"),
    [
        (0.03, 2.5, range(40, 41)),
        (0.03, 20, range(36, 40)),
        (0.03, 1000, range(3)),
        (0.3, 20, range(3)),
    ],
    ids=["slow link", "medium link", "fast link", "slow CPU"],
)
def test_compression_stops_if_it_is_slower_than_the_link(
    monkeypatch, compress_s, link_mb_per_s, compressed
):
    """On the fast link, the server's time dominates: 5 ms for a chunk, and 10 ms more to inflate it."""
    clock = Mock(**{"thread_time.side_effect": [0, compress_s] * 40})
    monkeypatch.setattr(images, "time", clock)
    monkeypatch.setattr(images, "zlib", Mock(zlib, compress=lambda data, *_, **__: data[:400_000]))
    compression, data, count = images._Compression(), bytes(images.CHUNK_BYTES), 0
    for _ in range(40):
        packed = compression.pack(data)
        count += bool(packed)
        sent = len(packed or data)
        elapsed_s = sent / link_mb_per_s / 1e6 + (0.015 if packed else 0.005) * (link_mb_per_s > 20)
        compression.observe(len(data), sent, elapsed_s)
    assert count in compressed


def test_an_image_with_several_names_is_looked_up_once(monkeypatch):
    look_up, claims = Mock(return_value=None), images.BlobClaims()
    monkeypatch.setattr(images, "look_up", look_up)
    monkeypatch.setattr(images, "ImageExport", Mock(return_value=Mock(layers=[])))
    monkeypatch.setattr(images, "_Upload", Mock())
    for name in ("web", "worker"):
        images.push_local(Mock(), Mock(), builds.LocalImage("id"), name, claims=claims)
    assert (look_up.call_count, images._Upload.call_count) == (1, 2)


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("helper", "is_for_registry", "status"),
    [("desktop", True, 404), ("desktop", False, 401), ("missing", True, 401)],
)
def test_a_credential_helpers_login_goes_only_to_its_registry(
    tmp_path, monkeypatch, helper, is_for_registry, status
):
    program = tmp_path / "docker-credential-desktop"
    program.write_text("""#!/bin/sh\necho '{"Username": "me", "Secret": "pw"}'""")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    with registry() as served:
        served.login = "me:pw"
        auths = {served.host if is_for_registry else "other.test": {}}
        (tmp_path / "config.json").write_text(json.dumps({"auths": auths, "credsStore": helper}))
        assert registries.own_manifest(parse_image(f"{served.host}/app")).status == status


class OAuthRegistry(BaseHTTPRequestHandler):
    """Has every image, for those who exchange the refresh token as Distribution's OAuth2 specification describes."""

    def do_HEAD(self):
        is_allowed = self.headers["Authorization"] == "Bearer granted"
        self.send_response(200 if is_allowed else 401)
        realm = f"http://{self.headers['Host']}/token"
        self.send_header("WWW-Authenticate", f'Bearer realm="{realm}",service="images"')
        self.end_headers()

    def do_GET(self):
        self.send_error(401)

    def do_POST(self):
        form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
        expected = {
            "grant_type": ["refresh_token"],
            "refresh_token": ["a+b"],
            "service": ["images"],
            "scope": ["repository:app:pull"],
        }
        self.send_response(200 if form.pop("client_id") and form == expected else 401)
        self.end_headers()
        self.wfile.write(b'{"access_token": "granted"}')


@pytest.mark.real_time
@pytest.mark.parametrize("helper", ["", "desktop"])
def test_an_identity_token_is_exchanged_instead_of_sent_as_a_password(
    tmp_path, monkeypatch, helper
):
    """`az acr login` stores one: https://github.com/testcontainers/testcontainers-node/issues/1196"""
    program = tmp_path / "docker-credential-desktop"
    program.write_text("""#!/bin/sh\necho '{"Username": "<token>", "Secret": "a+b"}'""")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    with HTTPServer(("127.0.0.1", 0), OAuthRegistry) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        host = f"127.0.0.1:{server.server_port}"
        login = {} if helper else {"auth": "MDA6", "identitytoken": "a+b"}
        config = {"auths": {host: login}, "credsStore": helper}
        (tmp_path / "config.json").write_text(json.dumps(config))
        manifest = registries.own_manifest(parse_image(f"{host}/app"))
        server.shutdown()
    assert manifest.status == 200
