"""Certificate renewal. An unusable certificate never replaces the current one."""

from pathlib import Path
from typing import Any

import pytest

from nomadpy.config.interfaces import HostNetwork
from nomadpy.config.load import load_text
from nomadpy.daemon.certificates.renewal import CertificateRenewal, due_in_s
from nomadpy.models.cluster.joining import Renewal, Renewed
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import certify, issue_certificate
from nomadpy.pki.requests import (
    Names,
    key_of_request,
    names_granted,
    names_of_certificate,
    names_of_request,
    signing_request,
)
from nomadpy.pki.tls import load_material
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import ConfigError, InvalidRequestError

DAY = 86_400
NS = 1_000_000_000


def test_a_certificate_is_renewed_at_two_thirds_of_its_lifetime() -> None:
    expires_ns = 90 * DAY * NS
    assert due_in_s(0, expires_ns, 0) == 60 * DAY
    assert due_in_s(0, expires_ns, 61 * DAY * NS) == -DAY


class Signer:
    """A fake cluster that signs with this CA."""

    def __init__(self, ca: tuple[bytes, bytes]) -> None:
        self.ca = ca

    async def call(self, method: Any, request: Renewal, *, timeout_s: float | None = None) -> Any:
        csr = request.signing_request
        names = names_of_request(csr)
        return Renewed(
            certificate=certify(
                *self.ca,
                key_of_request(csr),
                "client",
                "global",
                names=names.dns,
                ips=names.ips,
                now_ns=SystemClock().now_ns(),
            )
        )

    def open(self, method: Any, request: Any) -> Any:
        raise NotImplementedError


async def test_a_renewed_certificate_keeps_its_names_and_is_verified(tmp_path: Path) -> None:
    clock = SystemClock()
    own_ca, other_ca = (create_ca(now_ns=clock.now_ns()) for _ in range(2))
    ca, certificate, key = (tmp_path / name for name in ("ca.pem", "node.pem", "key.pem"))
    ca.write_bytes(own_ca[0])
    pair = issue_certificate(*own_ca, "client", "global", ips=["10.0.0.9"], now_ns=clock.now_ns())
    for file, text in zip((certificate, key), pair, strict=True):
        file.write_bytes(text)
    reloaded: list[int] = []

    def renewal(ca_pair: tuple[bytes, bytes]) -> CertificateRenewal:
        def material() -> Any:
            return load_material(ca, certificate, key)

        return CertificateRenewal(Signer(ca_pair), material, lambda: reloaded.append(1), clock)

    with pytest.raises(ConfigError, match="not issued by the CA"):
        await renewal(other_ca).renew()
    assert (certificate.read_bytes(), reloaded) == (pair[0], [])
    await renewal(own_ca).renew()
    assert certificate.read_bytes() != pair[0]
    assert names_of_certificate(certificate.read_bytes()) == Names(ips=("10.0.0.9",))
    assert reloaded == [1]
    assert sorted(file.name for file in tmp_path.iterdir()) == ["ca.pem", "key.pem", "node.pem"]


async def test_a_renewal_replaces_an_address_that_the_host_no_longer_advertises(tmp_path):
    clock = SystemClock()
    ca = create_ca(now_ns=clock.now_ns())
    files = [tmp_path / name for name in ("ca.pem", "node.pem", "key.pem")]
    pair = issue_certificate(
        *ca, "client", "global", ips=["10.0.0.5", "203.0.113.7"], now_ns=clock.now_ns()
    )
    for file, text in zip(files, (ca[0], *pair), strict=True):
        file.write_bytes(text)
    config = load_text('data_dir = "/data"\nclient { enabled = true }')

    async def renewed_at(address):
        network = HostNetwork(config, {"eth0": [address]}, "eth0", "eth0")
        await CertificateRenewal(
            Signer(ca), lambda: load_material(*files), lambda: None, clock, network
        ).renew()
        return names_of_certificate(files[1].read_bytes()).ips

    assert await renewed_at("10.0.0.5") == ("10.0.0.5", "203.0.113.7")
    assert await renewed_at("10.0.0.9") == ("10.0.0.9",)


def test_a_node_cannot_request_a_role_name_or_another_nodes_name() -> None:
    requested = Names(
        dns=("web", "SERVER.global.nomad", "nomad", "x.nomad.", "*", "db"), ips=("10.0.0.1", "::1")
    )
    assert names_granted(requested, {"db", "10.0.0.1"}) == Names(dns=("web",), ips=("::1",))


def test_a_request_for_very_many_names_is_rejected() -> None:
    from nomadpy.pki.requests import new_key

    many = Names(dns=tuple(f"n{number}" for number in range(65)))
    with pytest.raises(InvalidRequestError, match="more than 64 names"):
        names_of_request(signing_request(new_key(), many))
