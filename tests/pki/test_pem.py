"""PEM files that editors have altered are read like clean ones."""

import random
import ssl
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from nomadpy.agent.consul import client as consul_client
from nomadpy.agent.vault import client as vault_client
from nomadpy.config.integrations.consul import Consul
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import issue_certificate
from nomadpy.pki.pem import client_context, load_certificate, plain_path, plain_pem
from nomadpy.pki.tls import load_material, rpc_server_context
from nomadpy.runtime.clock import SystemClock

NOW = SystemClock().now_ns()
SAVED: dict[str, Callable[[str], bytes]] = {
    "bom": lambda text: text.encode("utf-8-sig"),
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "indented": lambda text: textwrap.indent(text, "  ").encode(),
    "one line": lambda text: " ".join(text.split()).encode(),
    "comment": lambda text: f"# Büro\n{text}".encode("latin-1"),
}


@pytest.mark.parametrize("method", SAVED)
def test_nodes_and_clients_load_saved_and_concatenated_files(method: str, tmp_path: Path) -> None:
    ca, other = create_ca("ours", now_ns=NOW), create_ca("other", now_ns=NOW)
    certificate, key = issue_certificate(*ca, "server", "global", now_ns=NOW)

    def saved(name: str, *parts: bytes) -> Path:
        (tmp_path / name).write_bytes(b"".join(SAVED[method](part.decode()) for part in parts))
        return tmp_path / name

    bundle = saved("ca", other[0], ca[0])
    material = load_material(bundle, saved("certificate", certificate), saved("key", key))
    assert len(rpc_server_context(material).get_ca_certs()) == 2
    client = client_context(str(bundle))
    assert len(client.get_ca_certs()) == 2
    load_certificate(client, saved("both", certificate, key))
    with pytest.raises(ssl.SSLError, match="MISMATCH"):
        load_certificate(client, saved("wrong", certificate, other[1]))

    files = {
        "ca_file": str(bundle),
        "cert_file": str(tmp_path / "certificate"),
        "key_file": str(tmp_path / "key"),
    }
    for context in (
        consul_client._tls_context(Consul(**files)),
        vault_client._tls_context(VaultCluster(**files)),
        ssl.create_default_context(cafile=plain_path(str(bundle))),
    ):
        assert len(context.get_ca_certs()) == 2


def test_a_truncated_block_is_not_dropped() -> None:
    complete = create_ca("ours", now_ns=NOW)[0]
    assert plain_pem(complete + complete[:100]) == complete + complete[:100]


def test_normalization_is_idempotent() -> None:
    pieces = [
        b"-----BEGIN A-----",
        b"-----END A-----",
        b"\r",
        b"\n",
        b"\0",
        b"\xff",
        b": ",
        b"A" * 50,
    ]
    rng = random.Random(1)
    for _ in range(2000):
        plain = plain_pem(b"".join(rng.choices(pieces, k=6)))
        assert plain_pem(plain) == plain
