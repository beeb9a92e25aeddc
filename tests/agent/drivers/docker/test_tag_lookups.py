"""Tag lookups against a real registry, and against a scripted one for what Debian's does not do."""

import asyncio
import base64
import contextlib
import hashlib
import json
import shutil

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nomadpy.agent.drivers.docker.image import registry as lookups
from nomadpy.agent.drivers.docker.image.registry import Lookup, RegistryError, resolve_tag
from nomadpy.local.registries import anonymous_status
from nomadpy.models.image_pins import decode_pin
from nomadpy.models.registries import is_valid_image, parse_image
from tests.support.mutations import mutations
from tests.support.registry import running_registry

pytestmark = pytest.mark.real_time
LOGIN = base64.urlsafe_b64encode(b'{"Username": "u", "Password": "p"}').decode()
CONFIG = '{"created": "2024-01-01T01:00:00.5+01:00", "config": {"Volumes": {"/${a}": {}}}}'


def digest(text):
    return f"sha256:{hashlib.sha256(text.encode(errors='replace')).hexdigest()}"


async def resolve(tag, daemon=None):
    return await resolve_tag(Lookup(tag, parse_image(tag), LOGIN, "amd64"), daemon or {})


class Scripted:
    """Follows the distribution specification's token flow, and redirects blobs to another origin."""

    def __init__(self):
        self.config, self.names_digest, self.get_status, self.logins = CONFIG, True, 200, {}
        self.serves_head, self.indexes = True, 0
        self.challenge = 'Bearer realm="ORIGIN/token",service="s"'
        self.manifest = '{"config": {"digest": "CONFIG"}}'

    async def handle(self, request):
        self.logins[request.path] = login = request.headers.get("Authorization")
        if request.path == "/token":
            return web.json_response({"access_token": request.query.get("scope")})
        if request.path == "/storage":
            self.storage_target = request.raw_path
            return web.Response(body=self.config.encode(errors="replace"))
        if request.host != self.host:
            return web.Response(
                status=307, headers={"Location": f"http://{self.host}{request.path}"}
            )
        if login != "Bearer repository:library/db:pull":
            challenge = self.challenge.replace("ORIGIN", f"http://{self.host}")
            return web.Response(
                status=401, headers=[("WWW-Authenticate", line) for line in challenge.splitlines()]
            )
        if "/blobs/" in request.path:
            return web.Response(status=307, headers={"Location": self.storage})
        if request.method == "HEAD" and not self.serves_head:
            return web.Response(status=404)
        manifest = self.manifest.replace("CONFIG", digest(self.config))
        for _ in range(self.indexes):
            if not request.path.endswith(digest(manifest)):
                manifest = json.dumps({"manifests": [{"digest": digest(manifest)}]})
        headers = {"Docker-Content-Digest": digest(manifest)} if self.names_digest else {}
        status = self.get_status if request.method == "GET" else 200
        return web.Response(status=status, body=manifest.encode(errors="replace"), headers=headers)


@contextlib.asynccontextmanager
async def scripted():
    script = Scripted()
    async with RawTestServer(script.handle) as api, RawTestServer(script.handle) as storage:
        script.host, script.storage = f"127.0.0.1:{api.port}", str(storage.make_url("/storage"))
        yield script, f"{script.host}/library/db"


async def test_a_private_ca_comes_from_dockers_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(lookups, "CERTIFICATES", tmp_path)
    with running_registry(login="u:p", tls=True) as registry:
        index = registry.publish("db:1", "1", architectures=("arm64", "amd64"))
        daemon = {"RegistryConfig": {"IndexConfigs": {registry.host: {"Secure": True}}}}
        with pytest.raises(RegistryError, match="TLS handshake"):
            await resolve(f"{registry.host}/db:1", daemon)
        (tmp_path / registry.host).mkdir()
        shutil.copy(registry.ca_file, tmp_path / registry.host)
        pin = await resolve(f"{registry.host}/db:1", daemon)
        assert (pin.digest, pin.created, pin.volumes) == (index, 1704067200, ())
        with pytest.raises(RegistryError, match="404"):
            await resolve(f"{registry.host}/db:2", daemon)


async def test_the_login_goes_only_to_the_token_service():
    async with scripted() as (script, tag):
        pin = await resolve(tag)
    assert (pin.created, pin.volumes) == (1704067200, ("/${a}",))
    assert "$" not in pin.encode()
    assert (script.logins["/token"], script.logins["/storage"]) == ("Basic dTpw", None)


async def test_a_mirror_resolves_docker_hubs_tags_without_the_login(monkeypatch):
    async with scripted() as (script, _):
        monkeypatch.setattr(lookups, "HUB_HOST", script.host)
        assert await resolve("db", {"RegistryConfig": {"Mirrors": [f"http://{script.host}/"]}})
    assert script.logins["/token"] is None


async def test_a_rate_limit_or_a_missing_digest_header_still_gives_the_digest():
    async with scripted() as (script, tag):
        expected = digest(json.dumps({"config": {"digest": digest(CONFIG)}}))
        script.get_status = 429
        assert (await resolve(tag)).digest == expected
        script.get_status, script.names_digest = 200, False
        assert (await resolve(tag)).digest == expected
        script.serves_head = False
        assert (await resolve(tag)).digest == expected


async def test_an_alias_that_redirects_to_another_registry_keeps_its_login_to_itself():
    async with scripted() as (script, _):
        assert (await resolve(f"{script.storage.split('/')[2]}/library/db")).created
    assert script.logins["/token"] is None


@pytest.mark.parametrize(
    "challenge",
    [
        'Bearer realm="ORIGIN/token"',
        'bearer Realm = "ORIGIN/token", Service=s',
        'Bearer realm="ORIGIN/token",scope="repository:library/db:pull repository:base:pull"',
        'Bearer realm="ORIGIN/token", Basic realm="Registry"',
        'Basic realm="Registry"\nBearer realm="ORIGIN/token"',
    ],
)
async def test_agents_and_the_cli_understand_every_form_of_a_challenge(challenge):
    async with scripted() as (script, tag):
        script.challenge = challenge
        assert (await resolve(tag)).created
        assert await asyncio.to_thread(anonymous_status, parse_image(tag)) == 200


async def test_a_signed_redirect_is_followed_byte_for_byte():
    async with scripted() as (script, tag):
        script.storage += "?signature=a%2Fb%3A%7E"
        await resolve(tag)
    assert script.storage_target == "/storage?signature=a%2Fb%3A%7E"


async def test_a_nested_index_gives_the_images_volumes():
    async with scripted() as (script, tag):
        script.indexes = 2
        assert (await resolve(tag)).volumes == ("/${a}",)


@pytest.mark.parametrize("version", ["", ":1"])
async def test_a_digest_in_the_name_wins_over_the_registrys_header(version):
    async with scripted() as (_, tag):
        pin = await resolve(f"{tag}{version}@{digest('other')}")
    assert pin.reference == f"{tag}@{digest('other')}"


@pytest.mark.parametrize("part", ["config", "manifest"])
async def test_damaged_documents_still_give_a_valid_pin(part):
    async with scripted() as (script, tag):
        for text in mutations(getattr(script, part)):
            setattr(script, part, text)
            pin = await resolve(tag)
            assert decode_pin(pin.encode()) == pin
            assert pin.label


@pytest.mark.parametrize("name", ["a.b/../x", "a.b/x?y", "a.b/x:1#", "../x", "u:p@a.b/x", "x:a/b"])
def test_a_name_that_would_change_the_url_is_invalid(name):
    assert not is_valid_image(parse_image(name))
