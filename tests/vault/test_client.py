"""The HTTP client, against local servers."""

import ssl
import subprocess

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nomadpy.agent.vault import client
from nomadpy.agent.vault.client import HttpTransport, Request, VaultClient
from nomadpy.agent.vault.operator_client import OperatorClient
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.runtime.errors import NomadError

pytestmark = pytest.mark.real_time

REQUEST = Request("GET", "kv/a b?#%", "version=1", token="hush-token", namespace="team")


async def call(address, **settings):
    transport = HttpTransport(VaultCluster(address=address, **settings))
    try:
        return (await VaultClient(transport).call(REQUEST)).data
    except NomadError as error:
        return f"{error.code}: {error.message}"
    finally:
        await transport.close()


async def echo(request):
    seen = [
        request.raw_path,
        *(request.headers[f"X-Vault-{header}"] for header in ("Token", "Namespace")),
    ]
    return web.json_response({"data": {"seen": seen}})


def stub_server(status, text="", **headers):
    async def handler(_):
        return web.Response(status=status, text=text, headers=headers)

    return RawTestServer(handler)


async def test_a_request_follows_a_standbys_redirect_with_its_headers():
    path = "/v1/kv/a%20b%3F%23%25?version=1"
    expected = {"seen": [path, "hush-token", "team"]}
    async with RawTestServer(echo) as active:
        address = f"http://127.0.0.1:{active.port}"
        assert await call(address + "/") == expected
        async with stub_server(307, Location=address + path) as standby:
            seen = (await call(f"http://127.0.0.1:{standby.port}"))["seen"]
            assert seen[1:] == expected["seen"][1:]
    assert "vault-unavailable: cannot reach" in await call(address)


@pytest.mark.parametrize(
    ("status", "text", "words"),
    [
        (200, "<html>", "vault-unavailable: Vault returned an invalid response"),
        (200, '{"data": []}', "invalid response"),
        (200, '{"data": ' + '{"a":' * 100_000, "invalid response"),
        (200, "x" * (client.MAX_RESPONSE + 1), "vault-rejected: Vault's response is larger"),
        (307, "", "vault-unavailable: Vault returned 307"),
        (
            403,
            '{"errors": ["bad hush-token"]}',
            "vault-rejected: Vault returned 403: bad [redacted]",
        ),
        (429, "", "vault-unavailable"),
        (502, "<html>hush", "vault-unavailable: Vault returned 502"),
    ],
    ids=range(8),
)
async def test_a_bad_response_is_temporary_unless_vault_rejected_the_request(status, text, words):
    async with stub_server(status, text, Location="/again") as server:
        error = await call(f"http://127.0.0.1:{server.port}")
    assert words in error
    assert "hush" not in error


async def test_tls_is_verified_with_the_configured_ca_and_name(tmp_path):
    (tmp_path / "cas").mkdir()
    certificate, key = str(tmp_path / "cas/vault.pem"), str(tmp_path / "key.pem")
    create = (
        "openssl req -x509 -newkey ed25519 -nodes -subj /CN=v -addext subjectAltName=DNS:vault.test"
    )
    subprocess.run([*create.split(), "-out", certificate, "-keyout", key], check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server = RawTestServer(echo)
    await server.start_server(ssl=context)
    async with server:
        address, name = f"https://127.0.0.1:{server.port}", {"tls_server_name": "vault.test"}
        assert "not trusted" in await call(address, **name)
        assert "not trusted" in await call(address, ca_file=certificate)
        assert "cannot load the TLS file /gone" in await call(address, ca_file="/gone")
        assert isinstance(await call(address, ca_file=certificate, **name), dict)
        assert isinstance(await call(address, ca_path=str(tmp_path / "cas"), **name), dict)
        context.load_verify_locations(certificate)
        context.verify_mode = ssl.CERT_REQUIRED
        assert "cannot reach" in await call(address, tls_skip_verify=True)
        mutual = {"cert_file": certificate, "key_file": key, "tls_skip_verify": True}
        assert isinstance(await call(address, **mutual), dict)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("start", ["", "\ufeff"])
def test_the_token_file_may_be_saved_on_windows(encoding, start, tmp_path, monkeypatch):
    (tmp_path / ".vault-token").write_bytes(f"{start}hvs.abc\r\n".encode(encoding))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("VAULT_ADDR", "http://127.0.0.1:9")
    monkeypatch.delenv("VAULT_TOKEN", raising=False)
    assert OperatorClient.from_environment()._token == "hvs.abc"
