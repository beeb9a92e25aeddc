"""`setup vault`, the transit keyring and the Vault part of `migrate-from`, on a recorded conversation with a real Vault.

The long variant talks to a real one. To record again, run it with NOMADPY_RECORD=1.
"""

import contextlib
import http.server
import json
import os
import threading
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

from nomadpy.agent.vault.client import HttpTransport
from nomadpy.agent.vault.operator_client import OperatorClient
from nomadpy.config.keyring import Transit
from nomadpy.daemon.setup.transit_keys import derive_keys
from nomadpy.migration.kinds import Item, Setting, SkippedError
from nomadpy.migration.vault import VaultPolicies, VaultSecrets
from nomadpy.migration.vault_source import VaultSource
from nomadpy.runtime.errors import ConfigError
from tests.support.cli.faking import run
from tests.support.vault.real_vault import RealVault

RECORDING = Path(__file__).parent / "recordings/operator_commands.json"


def conversation(capsys, jwks_url):
    vault = OperatorClient.from_environment()
    setup = ("setup", "vault", "-y", f"-jwks-url={jwks_url}")
    assert run(capsys, *setup)[1].count(" created") == 3
    assert run(capsys, *setup)[1].count("already exists") == 3
    check_migration(vault)
    check_transit(vault)
    assert run(capsys, "setup", "vault", "-destroy", "-y")[0] == 0
    assert list(vault.read("sys/auth")) == ["token/"]


def check_migration(vault):
    vault.write("secret/data/web/db.conf", {"data": {"port": 1}})
    vault.write("secret/data/web", {"data": {"a": "b"}})
    vault.write("secret/data/api", {"data": {"a": "c"}})
    vault.write("old/app", {"a": "d"})

    def setting(*directories):
        return Setting(
            None, None, "", "", True, False, False, False, {}, VaultSource(vault, directories)
        )

    def copied(*directories):
        kind = VaultSecrets(setting(*directories))
        assert kind.rows("other") == []
        rows = [kind.read(Item("default", row["Name"], row)) for row in kind.rows("default")]
        return {variable["Path"]: variable["Items"] for variable in rows}

    web = {
        "vault/secret/web": {"a": "b"},
        "vault/secret/web/db~2Econf": {"port": "1", "vault:json": '["port"]'},
    }
    assert copied("secret/web/") == web
    assert copied() == web | {"vault/secret/api": {"a": "c"}, "vault/old/app": {"a": "d"}}
    with pytest.raises(
        SkippedError, match=r'"vault/secret/default/web/\*" { capabilities = \["list", "read"\]'
    ):
        VaultPolicies(setting()).read(Item("default", "web", {"Blocks": [{"Role": ""}]}))


def check_transit(vault):
    vault.write("sys/mounts/transit", {"type": "transit"})
    vault.write("transit/keys/k", {})
    block = {"address": vault.cluster.address, "mount_path": "transit/", "key_name": "k"}
    block["token"] = os.environ["VAULT_TOKEN"]
    (first,) = derive_keys(Transit(**block))
    vault.write("transit/keys/k/rotate", {})
    assert derive_keys(Transit(**block))[0] == first
    second, older = derive_keys(Transit(**block, key_version=2))
    assert second != older == first
    vault.write("transit/keys/k/config", {"min_encryption_version": 2})
    assert derive_keys(Transit(**block, key_version=2)) == [second]
    with pytest.raises(ConfigError, match='"update" on transit/hmac/k'):
        derive_keys(Transit(**block | {"token": "unknown"}))


def _sent(request):
    body = json.loads(request.body or "{}")
    body.pop("jwks_url", None)
    return [request.method, request.path, request.query, body]


def test_the_commands_send_the_recorded_requests(capsys, monkeypatch):
    exchanges = json.loads(RECORDING.read_text())

    async def replay(_, request):
        sent, status, text = exchanges.pop(0)
        assert _sent(request) == sent
        return status, text.encode()

    monkeypatch.setattr(HttpTransport, "send", replay)
    monkeypatch.setenv("VAULT_ADDR", "http://vault.invalid")
    monkeypatch.setenv("VAULT_TOKEN", "root")
    conversation(capsys, "http://nomad.invalid")
    assert exchanges == []


@pytest.mark.long
@pytest.mark.real_time
def test_the_commands_work_with_a_real_vault(capsys, monkeypatch, tmp_path):
    exchanges, send = [], HttpTransport.send

    async def record(transport, request):
        status, body = await send(transport, request)
        exchanges.append([_sent(request), status, body.decode()])
        return status, body

    monkeypatch.setattr(HttpTransport, "send", record)
    with RealVault(tmp_path) as vault, _published_key() as url:
        for name, value in vault.environment.items():
            monkeypatch.setenv(name, value)
        conversation(capsys, url)
    if os.environ.get("NOMADPY_RECORD"):
        RECORDING.write_text("[\n" + ",\n".join(map(json.dumps, exchanges)) + "\n]\n")


@contextlib.contextmanager
def _published_key():
    key = RSAAlgorithm.to_jwk(rsa.generate_private_key(65537, 2048).public_key())

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f'{{"keys": [{key}]}}'.encode())

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
