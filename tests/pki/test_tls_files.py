"""Real handshakes with TLS files from other tools, and certificate renewal while serving."""

import ssl
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from nomadpy.pki import certificate_authority
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import issue_certificate
from nomadpy.pki.pem import verifying_context
from nomadpy.pki.tls import (
    TLSMaterial,
    https_server_context,
    load_material,
    renew_https,
    rpc_client_context,
    rpc_server_context,
)
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import ConfigError

NOW = SystemClock().now_ns()
NAME = "server.global.nomad"

Pair = tuple[bytes, bytes]


@pytest.fixture(scope="module")
def ca() -> Pair:
    return create_ca("corporate root", now_ns=NOW)


@pytest.fixture(scope="module")
def intermediate(ca: Pair) -> Pair:
    root, signer = certificate_authority.load_ca(*ca)
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "nomad intermediate")])
    certificate = (
        certificate_authority.certificate_builder(
            name, root.subject, key.public_key(), NOW, timedelta(days=9)
        )
        .add_extension(x509.BasicConstraints(True, None), critical=True)
        .add_extension(certificate_authority.key_usage(authority=True), critical=True)
        .add_extension(certificate_authority.authority_identifier(root), critical=False)
        .sign(signer, hashes.SHA256())
    )
    return certificate_authority.certificate_pem(
        certificate
    ), certificate_authority.private_key_pem(key)


def files(directory: Path, ca_pem: bytes, certificate: bytes, key: bytes) -> TLSMaterial:
    for name, data in (("ca.pem", ca_pem), ("cert.pem", certificate), ("key.pem", key)):
        (directory / name).write_bytes(data)
    return load_material(
        directory / "ca.pem", directory / "cert.pem", directory / "key.pem", now_ns=NOW + 10**9
    )


def handshake(client: ssl.SSLContext, server: ssl.SSLContext, name: str = NAME) -> ssl.SSLObject:
    """Handshake in memory and return the client side. The server sends a byte, so that TLS 1.3 completes."""
    to_client, to_server, sent_c, sent_s = (ssl.MemoryBIO() for _ in range(4))
    c = client.wrap_bio(to_client, sent_c, server_hostname=name)
    s = server.wrap_bio(to_server, sent_s, server_side=True)
    done: set[ssl.SSLObject] = set()
    for _ in range(10):
        for side in (c, s):
            if side not in done:
                try:
                    side.do_handshake()
                    done.add(side)
                except ssl.SSLWantReadError:
                    pass
        to_server.write(sent_c.read())
        to_client.write(sent_s.read())
    assert len(done) == 2
    s.write(b"x")
    to_client.write(sent_s.read())
    assert c.read(1) == b"x"
    return c


FILE_ENCODINGS: dict[str, Callable[[bytes], bytes]] = {
    "with a comment in UTF-8": lambda pem: "# Zertifizierungsstelle Köln\n".encode() + pem,
    "with a comment in Latin-1": lambda pem: "# Köln\n".encode("latin-1") + pem,
    "with a byte order mark": lambda pem: b"\xef\xbb\xbf" + pem,
    "with line ends of Windows": lambda pem: pem.replace(b"\n", b"\r\n"),
    "by openssl pkcs12": lambda pem: "Bag Attributes\n    friendlyName: Ämter\n".encode() + pem,
    "twice": lambda pem: pem + b"\n\n" + pem,
}


@pytest.mark.parametrize("method", FILE_ENCODINGS)
def test_a_ca_file_is_read_however_it_was_saved(method: str, ca: Pair, tmp_path: Path) -> None:
    material = files(
        tmp_path,
        FILE_ENCODINGS[method](ca[0]),
        *issue_certificate(*ca, "server", "global", now_ns=NOW),
    )
    handshake(rpc_client_context(material), rpc_server_context(material))


@pytest.mark.parametrize(
    ("data", "advice"),
    [
        (lambda _: b"\n", "the file is empty"),
        (lambda pem: ssl.PEM_cert_to_DER_cert(pem.decode()), "openssl x509 -inform der"),
    ],
)
def test_non_pem_ca_file_is_rejected_with_instructions(
    data: Callable[[bytes], bytes], advice: str, ca: Pair, tmp_path: Path
) -> None:
    issued = issue_certificate(*ca, "server", "global", now_ns=NOW)
    with pytest.raises(ConfigError, match=rf"ca\.pem.*{advice}"):
        files(tmp_path, data(ca[0]), *issued)


def test_an_intermediate_ca_is_enough_on_either_side(
    ca: Pair, intermediate: Pair, tmp_path: Path
) -> None:
    certificate, key = issue_certificate(*intermediate, "server", "global", now_ns=NOW)
    materials = []
    for name, trusted, sent in (
        ("alone", intermediate[0], certificate),
        ("sent", ca[0], certificate + intermediate[0]),
        ("both", intermediate[0] + ca[0], certificate),
    ):
        directory = tmp_path / name
        directory.mkdir()
        materials.append(files(directory, trusted, sent, key))
    alone, sent_along, both = materials
    for first, other in (
        (alone, alone),
        (sent_along, sent_along),
        (both, both),
        (alone, sent_along),
    ):
        handshake(rpc_client_context(first), rpc_server_context(other))
    # Peers that trust only the root would reject this certificate, so report it early.
    with pytest.raises(ConfigError, match=r"CN=nomad intermediate.*intermediate CA, append it to"):
        files(tmp_path, ca[0], certificate, key)


def test_an_intermediate_of_another_root_is_detected(intermediate: Pair, tmp_path: Path) -> None:
    certificate, key = issue_certificate(*intermediate, "server", "global", now_ns=NOW)
    other, _ = create_ca("another root", now_ns=NOW)
    with pytest.raises(ConfigError, match="not issued by the CA in"):
        files(tmp_path, other, certificate + intermediate[0], key)


def with_rsa(ca: Pair) -> Pair:
    root, signer = certificate_authority.load_ca(*ca)
    key = rsa.generate_private_key(65537, 2048)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, NAME)])
    certificate = (
        certificate_authority.certificate_builder(
            subject, root.subject, key.public_key(), NOW, timedelta(days=9)
        )
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(NAME)]), critical=False)
        .sign(signer, hashes.SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    return certificate_authority.certificate_pem(certificate), private


def test_a_renewed_https_certificate_is_served_whatever_its_key(ca: Pair, tmp_path: Path) -> None:
    elliptic = issue_certificate(*ca, "server", "global", now_ns=NOW)
    material = files(tmp_path, ca[0], *elliptic)
    served = https_server_context(material, verify_client=False)
    # The RSA certificates have no authority key identifier, like many that are issued by hand.
    client = verifying_context(cadata=ca[0].decode())
    reissued = issue_certificate(*ca, "server", "global", now_ns=NOW)
    for certificate, key in (with_rsa(ca), reissued, with_rsa(ca), elliptic):
        renew_https(served, files(tmp_path, ca[0], certificate, key))
        presented = handshake(client, served).getpeercert(binary_form=True)
        assert presented == ssl.PEM_cert_to_DER_cert(certificate.decode())


def test_removed_ca_is_no_longer_trusted(ca: Pair, tmp_path: Path) -> None:
    new = create_ca("the next root", now_ns=NOW)
    before = files(tmp_path, ca[0], *issue_certificate(*ca, "server", "global", now_ns=NOW))
    served = https_server_context(before, verify_client=True)
    directory = tmp_path / "client"
    directory.mkdir()
    issued = issue_certificate(*ca, "cli", "global", now_ns=NOW)
    old_client = rpc_client_context(files(directory, ca[0] + new[0], *issued))
    handshake(old_client, served)
    own = issue_certificate(*new, "server", "global", now_ns=NOW)
    # While both CAs are listed, old clients are accepted.
    renew_https(served, files(tmp_path, new[0] + ca[0], *own))
    handshake(old_client, served)
    after = files(tmp_path, new[0], *own)
    renew_https(served, after)
    handshake(rpc_client_context(after), served)
    with pytest.raises(ssl.SSLError):
        handshake(old_client, served)
