"""Machines join with a token, and any surviving server can renew their certificates."""

import asyncio
import json
from typing import Any

import pytest
from cryptography import x509

from nomadpy.models.calls import Write
from nomadpy.models.cluster.joining import (
    AuthorityRequest,
    AuthorityWrite,
    Join,
    JoinRequest,
    JoinTokenRequest,
    JoinTokenWrite,
    Renewal,
)
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.join_token import JoinText, decode
from nomadpy.pki.requests import Names, fingerprint, new_key, public_key_of, signing_request
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import joining
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NotFoundError,
    PermissionDeniedError,
)
from tests.support.server.server_world import World, running

MINUTE = 60 * 1_000_000_000
KEY = new_key()


async def bootstrap_ca(world: World) -> bytes:
    """Give the cluster a CA and return its certificate."""
    certificate, key = create_ca(now_ns=world.leader.server.core.clock.now_ns())
    ca = AuthorityRequest(certificate=certificate.decode(), key=key.decode())
    await world.call(joining.SET_AUTHORITY, AuthorityWrite(authority=ca))
    return certificate


async def token(world: World, **fields: Any) -> JoinText:
    response = await world.call(
        joining.CREATE_TOKEN, JoinTokenWrite(request=JoinTokenRequest(**fields))
    )
    return decode(json.loads(response.body)["Token"])


async def joined(world: World, join_text: JoinText, names: Names = Names(), **fields: Any) -> Any:  # noqa: B008
    defaults = {
        "id": join_text.id,
        "secret": join_text.secret.hex(),
        "role": join_text.role,
        "signing_request": signing_request(KEY, names).decode(),
        **fields,
    }
    response = await world.call(joining.JOIN, Join(request=JoinRequest(**defaults)))
    return json.loads(response.body)


def name_of(pem: bytes) -> str:
    return str(x509.load_pem_x509_certificate(pem).subject.rfc4514_string())


def alternatives(pem: bytes) -> tuple[list[str], list[str]]:
    extensions = x509.load_pem_x509_certificate(pem).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    ips = [str(address) for address in names.get_values_for_type(x509.IPAddress)]
    return names.get_values_for_type(x509.DNSName), ips


async def test_a_machine_gets_a_certificate_for_its_own_key_and_all_servers_addresses() -> None:
    async with running(3) as world:
        ca = await bootstrap_ca(world)
        join_token = await token(world)
        assert join_token.authority == fingerprint(ca)
        assert (join_token.role, join_token.region) == ("client", "global")
        got = await joined(world, join_token)
        leaf = x509.load_pem_x509_certificate(got["Certificate"].encode())
        leaf.verify_directly_issued_by(x509.load_pem_x509_certificate(got["Authority"].encode()))
        assert leaf.public_key() == public_key_of(KEY)
        assert name_of(got["Certificate"].encode()) == "CN=client.global.nomad"
        assert len(got["Servers"]) == 3


async def test_only_servers_get_server_names_in_their_certificates() -> None:
    async with running() as world:
        await bootstrap_ca(world)
        server = world.leader.server.settings
        host = server.rpc_address.rpartition(":")[0]
        requested = Names(
            dns=("web-1", host, "server.global.nomad", "*.example"), ips=("10.0.0.9",)
        )
        got = await joined(world, await token(world), requested)
        names, ips = alternatives(got["Certificate"].encode())
        assert names == ["client.global.nomad", "localhost", "web-1"]
        assert ips == ["127.0.0.1", "10.0.0.9"]
        got = await joined(world, await token(world, role="server"), requested)
        assert host in alternatives(got["Certificate"].encode())[0]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"secret": "00" * 16}, "unknown join token"),
        ({"secret": ""}, "unknown join token"),
        ({"id": "00000000"}, "unknown join token"),
        ({"id": "", "secret": ""}, "unknown join token"),
        ({"role": "server"}, "for clients, not for servers"),
    ],
)
async def test_join_without_the_token_is_rejected(fields: dict[str, str], reason: str) -> None:
    async with running() as world:
        await bootstrap_ca(world)
        join_token = await token(world)
        with pytest.raises(PermissionDeniedError, match=reason):
            await joined(world, join_token, **fields)
        with pytest.raises(InvalidRequestError, match="signing request"):
            await joined(world, join_token, signing_request="nonsense")
        assert [token.joined for token in world.state.join_tokens()] == [0]


async def test_an_expired_or_deleted_token_is_rejected_with_the_reason() -> None:
    async with running() as world:
        await bootstrap_ca(world)
        short, gone = await token(world, ttl=MINUTE), await token(world)
        await world.call(joining.DELETE_TOKEN, Write(id=gone.id))
        with pytest.raises(PermissionDeniedError, match="was deleted"):
            await joined(world, gone)
        assert await joined(world, short)
        await asyncio.sleep(61)
        with pytest.raises(PermissionDeniedError, match="has expired"):
            await joined(world, short)


async def test_state_has_no_plaintext_secret_or_ca_key() -> None:
    async with running() as world:
        await bootstrap_ca(world)
        join_token = await token(world)
        (stored,) = world.state.join_tokens()
        assert join_token.secret.hex() not in stored.secret_hash
        ca = world.state.node_authority()
        assert ca is not None
        assert ca.ca_key_pem == b""
        assert ca.wrapped is not None
        listed = await world.read(joining.LIST_TOKENS)
        assert "ecret" not in listed.body.decode()
        assert "KEY" not in (await world.read(joining.AUTHORITY)).body.decode()


async def test_any_server_signs_after_the_loss_of_the_first() -> None:
    async with running(3) as world:
        await bootstrap_ca(world)
        join_token = await token(world)
        first = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=first)
        assert await joined(world, join_token)
        network = world.cluster.network.host("agent", role="client")
        pool = Pool(network, Dispatcher(), SeededEntropy("agent"))
        try:
            for server in world.cluster.live():
                request = Renewal(signing_request=signing_request(KEY, Names()))
                reply = await pool.call(server.address, joining.RENEW, request, timeout_s=5)
                # The request cannot change the agent's role.
                assert name_of(reply.certificate) == "CN=client.global.nomad"
        finally:
            await pool.close()


async def test_a_server_without_a_state_signs_its_own_next_certificate() -> None:
    async with running() as world:
        await bootstrap_ca(world)
        stored_ca = world.state.node_authority()
    # All servers were down until their certificates expired, so they cannot connect or elect a leader.
    async with running(3, form=False) as world:
        server = world.servers[0]
        await server.start()
        assert server.process is not None
        request = Renewal(signing_request=signing_request(KEY, Names()))
        with pytest.raises(NotFoundError):
            await world.call(joining.RENEW, request, at=server.process)
        server.process.server.core.kept_authority = stored_ca
        reply = await world.call(joining.RENEW, request, at=server.process)
        assert name_of(reply.certificate) == "CN=server.global.nomad"


async def test_cluster_without_a_ca_explains_how_to_create_certificates() -> None:
    async with running() as world:
        with pytest.raises(NotFoundError, match="nomadpy tls cert create"):
            await token(world)


async def test_the_ca_of_a_cluster_is_not_replaced() -> None:
    async with running() as world:
        await bootstrap_ca(world)
        with pytest.raises(ConflictError):
            await bootstrap_ca(world)


@pytest.mark.parametrize("fields", [{"role": "cli"}, {"ttl": -1}, {"ttl": 10**18}, {"uses": -1}])
async def test_invalid_token_options_are_rejected(fields: dict[str, Any]) -> None:
    async with running() as world:
        await bootstrap_ca(world)
        with pytest.raises(InvalidRequestError, match="must be"):
            await token(world, **fields)


async def test_a_key_that_is_sent_along_with_the_ca_certificate_is_not_published() -> None:
    async with running() as world:
        certificate, key = create_ca(now_ns=world.leader.server.core.clock.now_ns())
        combined = (key + certificate).decode()
        ca = AuthorityRequest(certificate=combined, key=combined)
        await world.call(joining.SET_AUTHORITY, AuthorityWrite(authority=ca))
        published = await world.get(joining.AUTHORITY)
        assert "PRIVATE KEY" not in str(published)
        assert published["Certificate"] == certificate.decode()
