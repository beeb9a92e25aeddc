"""Task certificates and identities, which only the allocation's own node can get, and the root keys that sign them."""

import asyncio
import datetime
from typing import Any

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from cryptography.x509.verification import PolicyBuilder, Store

from nomadpy.agent.services.certificates import _may_pass
from nomadpy.models import calls
from nomadpy.models.access.root_key import RootKey
from nomadpy.pki.identity import verify_identity
from nomadpy.pki.keyring import Keyring
from nomadpy.pki.workload import create_workload_ca
from nomadpy.rpc.methods import allocs, jobs, keyring, servers
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
    UnreachableError,
)
from nomadpy.server.access.keyring.key_rotation import KeyRotation, unused_keys
from nomadpy.simulator.loop import SimClock
from tests.support.server import server_world
from tests.support.server.server_world import FakeNode, World, body, job, running


def signing_request(*, name: str = "", uri: str = "") -> tuple[bytes, ec.EllipticCurvePrivateKey]:
    """Return a CSR and its key. The CSR may request names that it should not get."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)] if name else [])
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    if uri:
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        builder = builder.add_extension(names, critical=False)
    request = builder.sign(key, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.PEM), key


async def holder(world: World, **fields: Any) -> tuple[FakeNode, str]:
    """A node and the allocation that it holds."""
    node = await world.node()
    await world.register(job(**fields))
    await world.settled()
    return node, node.wanted()[0].id


def make_request(
    node: FakeNode, alloc_id: str, csr: bytes, **changes: Any
) -> calls.TaskCertificateRequest:
    request = calls.TaskCertificateRequest(
        node_id=node.id, secret_id=node.node.secret_id, alloc_id=alloc_id, task="task", csr_pem=csr
    )
    return msgspec.structs.replace(request, **changes)


async def test_certificate_names_its_task_matches_the_csr_and_chains_to_the_bundle() -> None:
    async with running(3, task_certificate_ttl_s=3600.0) as world:
        node, alloc_id = await holder(world)
        csr, key = signing_request(name="root", uri="spiffe://global.nomad/ns/other/job/x")
        reply = await world.call(
            allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, csr), at=world.followers[0]
        )
        leaf = x509.load_pem_x509_certificate(reply.certificate_pem)
        (ca,) = x509.load_pem_x509_certificates(reply.bundle_pem)
        leaf.verify_directly_issued_by(ca)
        assert leaf.public_key() == key.public_key()
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert names.get_values_for_type(x509.UniformResourceIdentifier) == [
            "spiffe://global.nomad/ns/default/job/web/group/group/task/task"
        ]
        assert names.get_values_for_type(x509.DNSName) == ["task.group.web.default.nomad"]
        assert list(leaf.subject) == []
        now_ns = world.leader.server.core.clock.now_ns()
        assert 0 <= now_ns + 3600 * 10**9 - reply.not_after_ns < 10**9
        ends = leaf.not_valid_after_utc.replace(tzinfo=datetime.UTC).timestamp()
        assert abs(ends - reply.not_after_ns / 1e9) <= 1.0


async def test_only_the_allocations_node_gets_a_certificate() -> None:
    async with running() as world:
        node, alloc_id = await holder(world)
        other = await world.node("n1")
        csr, _ = signing_request()
        denied = [
            make_request(node, alloc_id, csr, secret_id="wrong"),
            make_request(node, alloc_id, csr, secret_id=""),
            make_request(other, alloc_id, csr),
            make_request(other, alloc_id, csr, node_id=node.id),
            make_request(node, "0" * 36, csr),
        ]
        for request in denied:
            with pytest.raises(PermissionDeniedError):
                await world.call(allocs.SIGN_CERTIFICATE, request)
        with pytest.raises(NotFoundError, match='has no task "zz"'):
            await world.call(allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, csr, task="zz"))
        with pytest.raises(NotFoundError, match="node not found"):
            await world.call(
                allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, csr, node_id="0" * 36)
            )
        for nonsense in (b"", b"nonsense", csr[:-40]):
            with pytest.raises(InvalidRequestError):
                await world.call(allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, nonsense))


async def test_an_allocation_gets_credentials_until_its_client_reports_the_end() -> None:
    async with running() as world:
        node, alloc_id = await holder(world)
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="web"))
        await world.settled()
        csr, _ = signing_request()
        # Poststop tasks start after the stop and also need credentials.
        assert await world.call(allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, csr))
        assert await world.call(allocs.SIGN_IDENTITIES, identities(node, alloc_id))
        await node.report(*node.allocs(), status="complete")
        with pytest.raises(PermissionDeniedError, match="is terminal"):
            await world.call(allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, csr))
        with pytest.raises(PermissionDeniedError, match="is terminal"):
            await world.call(allocs.SIGN_IDENTITIES, identities(node, alloc_id))


async def test_a_lost_allocation_can_run_its_poststop_tasks_when_its_node_returns() -> None:
    async with running() as world:
        node, alloc_id = await holder(world)
        await node.heartbeat("down")
        await world.until(lambda: node.allocs()[0].client_status == "lost")
        await node.heartbeat("ready")
        csr, _ = signing_request()
        assert await world.call(allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, csr))


async def test_a_certificate_is_not_signed_for_an_operator() -> None:
    async with running() as world:
        node, alloc_id = await holder(world)
        csr, _ = signing_request()
        network = world.cluster.network.host("laptop", role="cli")
        pool = Pool(network, None, SeededEntropy("laptop"))
        for method, request in (
            (allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, csr)),
            (allocs.SIGN_IDENTITIES, identities(node, alloc_id)),
            (servers.READ_INDEX, calls.IndexRequest()),
        ):
            with pytest.raises(PermissionDeniedError):
                await pool.call(world.leading.address, method, request, timeout_s=5)
        await pool.close()


# -- identities -------------------------------------------------------------------------------------------------


def identities(node: FakeNode, alloc_id: str, task: str = "task") -> calls.SignIdentitiesRequest:
    return calls.SignIdentitiesRequest(
        node_id=node.id, secret_id=node.node.secret_id, alloc_id=alloc_id, task=task
    )


def opened(world: World) -> list[RootKey]:
    return [Keyring().open(key) for key in world.state.root_keys()]


async def test_a_task_gets_each_of_its_identities_signed_by_a_published_key() -> None:
    task = {
        "Name": "task",
        "Driver": "mock_driver",
        "Resources": {"CPU": 100, "MemoryMB": 64},
        "Identities": [{"Name": "vault", "Audience": ["vault.io"], "TTL": 3600 * 10**9}],
    }
    async with running() as world:
        node, alloc_id = await holder(world, group={"Tasks": [task]})
        reply = await world.call(allocs.SIGN_IDENTITIES, identities(node, alloc_id))
        signed = {identity.name: identity for identity in reply.identities}
        assert set(signed) == {"default", "vault"}
        now_ns = world.leader.server.core.clock.now_ns()
        claims = verify_identity(signed["default"].jwt, opened(world), now_ns=now_ns)
        assert claims["sub"] == "global:default:web:group:task:default"
        assert claims["nomad_allocation_id"] == alloc_id
        assert signed["default"].expires_ns == 0
        claims = verify_identity(
            signed["vault"].jwt, opened(world), now_ns=now_ns, audience="vault.io"
        )
        assert claims["exp"] * 10**9 == signed["vault"].expires_ns
        with pytest.raises(PermissionDeniedError):
            verify_identity(signed["vault"].jwt, opened(world), now_ns=now_ns)
        with pytest.raises(PermissionDeniedError):
            verify_identity(
                signed["vault"].jwt,
                opened(world),
                now_ns=now_ns + 2 * 3600 * 10**9,
                audience="vault.io",
            )
        published = await world.get(keyring.JWKS)
        assert [k["kid"] for k in published["keys"]] == [k.key_id for k in opened(world)]


async def test_only_the_allocations_node_gets_identities() -> None:
    async with running() as world:
        node, alloc_id = await holder(world)
        other = await world.node("n1")
        with pytest.raises(PermissionDeniedError, match="does not belong to this node"):
            await world.call(allocs.SIGN_IDENTITIES, identities(other, alloc_id))
        with pytest.raises(NotFoundError, match="has no task"):
            await world.call(allocs.SIGN_IDENTITIES, identities(node, alloc_id, "zz"))


# -- root keys --------------------------------------------------------------------------------------------------


async def test_old_signatures_stay_valid_after_a_rotation() -> None:
    async with running(3) as world:
        node, alloc_id = await holder(world)
        before = (await world.call(allocs.SIGN_IDENTITIES, identities(node, alloc_id))).identities
        old = world.state.active_root_key()
        response = body(await world.call(keyring.ROTATE, calls.Write(), at=world.followers[0]))
        new = world.state.active_root_key()
        assert old is not None
        assert new is not None
        assert response["Key"]["KeyID"] == new.key_id != old.key_id
        rows = await world.get(keyring.LIST)
        assert {r["KeyID"]: r["State"] for r in rows} == {
            old.key_id: "inactive",
            new.key_id: "active",
        }
        after = (await world.call(allocs.SIGN_IDENTITIES, identities(node, alloc_id))).identities
        now_ns = world.leader.server.core.clock.now_ns()
        for identity in (*before, *after):
            assert verify_identity(identity.jwt, opened(world), now_ns=now_ns)
        # The new key alone cannot verify the old key's signatures.
        newest = [k for k in opened(world) if k.key_id == new.key_id]
        with pytest.raises(PermissionDeniedError):
            verify_identity(before[0].jwt, newest, now_ns=now_ns)


async def test_a_retired_key_stays_while_an_allocation_that_it_signed_for_is_stopping() -> None:
    async with running() as world:
        node, _ = await holder(world)
        old = world.state.active_root_key()
        assert old is not None
        await world.call(keyring.ROTATE, calls.Write())
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="web"))
        await world.settled()
        core = world.leader.server.core
        late_ns = core.clock.now_ns() + 1000 * 3600 * 10**9
        assert unused_keys(world.state, core.settings, now_ns=late_ns) == []
        await node.obey()
        assert unused_keys(world.state, core.settings, now_ns=late_ns) == [old.key_id]


async def test_no_response_contains_root_key_secrets() -> None:
    async with running() as world:
        key = opened(world)[0]
        responses = [
            await world.read(keyring.LIST),
            await world.read(keyring.JWKS),
            await world.call(keyring.ROTATE, calls.Write()),
        ]
        private = key.signing_key_pem.splitlines()[1]
        for response in responses:
            assert private not in response.body
            assert b"PRIVATE" not in response.body


class TaskCredentials(msgspec.Struct):
    """A running task's certificate and CA bundle."""

    certificate: x509.Certificate
    bundle: list[x509.Certificate]

    def accepts(self, other: TaskCredentials, now: datetime.datetime) -> None:
        """Check the other's certificate as a TLS server does. Raises VerificationError."""
        policy = PolicyBuilder().store(Store(self.bundle)).time(now)
        policy.build_client_verifier().verify(other.certificate, [])


@pytest.mark.slow
async def test_old_and_new_tasks_trust_each_other_throughout_a_rotation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lifetime_s = 800.0
    virtual = SimClock(asyncio.get_running_loop())

    def with_ca(key: RootKey, entropy: SeededEntropy) -> RootKey:
        """Give each root key its own CA. Other tests skip this for speed."""
        ca, ca_key = create_workload_ca("global.nomad", now_ns=virtual.now_ns())
        return msgspec.structs.replace(
            key, key_id=entropy.uuid(), ca_certificate_pem=ca, ca_key_pem=ca_key
        )

    monkeypatch.setattr(server_world, "with_new_id", with_ca)
    async with running(
        task_certificate_ttl_s=lifetime_s, root_key_gc_s=60.0, root_key_gc_interval_s=60.0
    ) as world:
        node, alloc_id = await holder(world)
        clock = world.leader.server.core.clock
        (first,) = world.state.root_keys()
        tasks: list[TaskCredentials] = []
        signers: list[bytes | None] = []

        async def pass_time(steps: int) -> None:
            """Start a task in every step. Each one uses its credentials until they expire."""
            for _ in range(steps):
                csr, _ = signing_request()
                reply = await world.call(allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, csr))
                bundle = x509.load_pem_x509_certificates(reply.bundle_pem)
                (certificate,) = x509.load_pem_x509_certificates(reply.certificate_pem)
                tasks.append(TaskCredentials(certificate, bundle))
                now = datetime.datetime.fromtimestamp(clock.now_ns() // 10**9, datetime.UTC)
                tasks[:] = [t for t in tasks if t.certificate.not_valid_after_utc > now]
                for task in tasks:
                    task.accepts(tasks[-1], now)
                    tasks[-1].accepts(task, now)
                identifier = certificate.extensions.get_extension_for_class(
                    x509.AuthorityKeyIdentifier
                ).value
                if identifier.key_identifier not in signers:
                    signers.append(identifier.key_identifier)
                await asyncio.sleep(lifetime_s / 8)

        await pass_time(12)
        await world.write(keyring.ROTATE)
        active = world.state.active_root_key()
        assert active is not None
        assert active.key_id != first.key_id
        await pass_time(8)
        # The new one is distributed, and does not sign yet.
        assert len(signers) == 1
        assert len(tasks[-1].bundle) == 2
        # Another rotation before the first is over.
        await world.write(keyring.ROTATE, flags={"full": "true"})
        await pass_time(30)
        assert len(signers) == 3
        await node.report(*node.allocs(), status="complete")
        await world.until(lambda: len(world.state.root_keys()) <= 2, seconds=600)


async def test_agent_is_told_to_retry_before_the_first_root_key_exists() -> None:
    async def never() -> RootKey:
        raise UnreachableError("no key today")

    def broken(server: Any) -> None:
        server.process.server.duties.of(KeyRotation)._make_root_key = never

    async with running(form=False) as world:
        world.cluster.wire = broken
        await world.cluster.start()
        await world.has_leader()
        node, alloc_id = await holder(world)
        with pytest.raises(NomadError, match="no root key yet") as caught:
            await world.call(
                allocs.SIGN_CERTIFICATE, make_request(node, alloc_id, signing_request()[0])
            )
        assert _may_pass(caught.value)
