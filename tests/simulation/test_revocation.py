"""Revocation in a simulated cluster with real certificates."""

import asyncio
import shutil

import msgspec
import pytest

from nomadpy.models.calls import NodeRegister, Read, Write
from nomadpy.models.cluster.joining import AuthorityRequest, AuthorityWrite, Renewal
from nomadpy.models.cluster.trust import RevocationRequest, RevocationWrite, TrustSyncRequest
from nomadpy.pki.issuing import issue_certificate
from nomadpy.pki.keyring import Keyring
from nomadpy.pki.requests import Names, new_key, signing_request
from nomadpy.provisioning.local.restoring import new_cluster_warning
from nomadpy.rpc.methods import joining, nodes, operator, trust
from nomadpy.runtime.errors import (
    ConflictError,
    ConnectionLostError,
    InvalidRequestError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.state.tables.trust import agent_certificates, revocations
from tests.support.simulation.trust_world import TrustWorld, join, trust_world
from tests.support.simulation.waiting import until


async def save(world):
    async with world.leader().process.server.open(operator.SNAPSHOT_SAVE, Read()) as stream:
        await stream.receive()
        chunks = []
        while (chunk := await stream.receive()) is not None:
            chunks.append(chunk)
    return chunks


async def restore(world, chunks):
    async with world.leader().process.server.open(operator.SNAPSHOT_RESTORE, Write()) as stream:
        for chunk in chunks:
            await stream.send(chunk)
        await stream.finish()
        assert await stream.receive() is None


def voters(world):
    return sorted(peer.name for peer, votes in world.leader().process.raft.peers() if votes)


async def test_revoked_client_loses_its_connections_and_work_and_cannot_rejoin(tmp_path):
    async with trust_world(tmp_path) as world:
        await world.run_job("web", 3)
        stolen = world.clients[0]
        await until(lambda: stolen.running)
        thief = world.outsider("thief", stolen.tls)
        assert await world.renewals(thief, stolen.tls) == ["s0", "s1", "s2"]
        connections = thief.connections
        await world.revoke("c0")
        await asyncio.sleep(1)
        assert [connection.closed for connection in connections] == [True] * 3
        assert await world.renewals(thief, stolen.tls) == []
        await until(lambda: sum(len(client.running) for client in world.clients[1:]) == 3)
        assert world.state.node(stolen.node_id) is None
        with pytest.raises(PermissionDeniedError, match="has been revoked"):
            await world.call(nodes.REGISTER, NodeRegister(node=stolen.node))
        with pytest.raises(PermissionDeniedError, match="private key has been revoked"):
            await join(world, stolen.tls.material.key_file.read_bytes())
        first = revocations(world.state)
        await world.revoke("c0")
        assert revocations(world.state) == first


async def test_a_renewal_cannot_change_the_key(tmp_path):
    async with trust_world(tmp_path, servers=1, clients=1) as world:
        thief = world.outsider("thief", world.clients[0].tls)
        request = Renewal(signing_request=signing_request(new_key(), Names()))
        with pytest.raises(PermissionDeniedError, match="must use the key"):
            await thief.call(world.servers[0].address, joining.RENEW, request)


async def test_earlier_certificates_with_other_keys_are_revoked_too(tmp_path):
    async with trust_world(tmp_path, own_ca=False, servers=1, clients=1) as world:
        client = world.clients[0]
        first = client.tls.material.identity
        pair = issue_certificate(*world.first_ca, "client", "global", now_ns=world.clock.now_ns())
        client.tls.material.certificate_file.write_bytes(pair[0])
        client.tls.material.key_file.write_bytes(pair[1])
        client.tls.reload()
        await asyncio.sleep(3)
        (revoked,) = (await world.revoke(client.node_id[:8]))["Revoked"]
        assert revoked["Keys"] == sorted([first.key, client.tls.material.identity.key])
        assert "revoked" in world.servers[0].tls.gate.rejection(first)


async def test_agents_that_restart_while_cut_off_still_reject_a_revoked_certificate(tmp_path):
    async with trust_world(tmp_path) as world:
        stolen, witness = world.clients[:2]
        await world.revoke("c0")
        await asyncio.sleep(1)
        for host in (*world.servers, witness):
            await host.crash(power=True)
        await world.servers[0].start()
        witness.start()
        call = (world.servers[0].address, trust.SYNC, TrustSyncRequest())
        assert (await world.outsider("honest", witness.tls).call(*call)).bundle.revoked_keys
        with pytest.raises(ConnectionLostError):
            await world.outsider("thief", stolen.tls).call(*call)
        assert "revoked" in witness.tls.gate.rejection(stolen.tls.material.identity)


async def test_a_client_whose_server_is_cut_off_learns_of_a_revocation_from_another(tmp_path):
    async with trust_world(tmp_path, clients=6) as world:
        for cut in world.servers:
            if cut is not world.leader():
                break
        world.network.partition([cut.name], [s.name for s in world.servers if s is not cut])
        await world.revoke(serial="abc")
        await until(
            lambda: all(c.tls.gate.bundle.revoked_serials for c in world.clients), seconds=1
        )


@pytest.mark.parametrize("leads", [True, False])
async def test_a_stolen_server_stays_out_although_it_can_sign_certificates(tmp_path, leads):
    async with trust_world(tmp_path) as world:
        stolen = next(s for s in world.servers if (s is world.leader()) == leads)
        trusted = next(s for s in world.servers if s is not stolen)
        forged = world.add_host("forged", "server")
        thief = world.outsider("forged", forged)
        assert len(await world.renewals(thief, forged)) == 3
        request = RevocationWrite(request=RevocationRequest(node=stolen.name))
        await trusted.process.server.call(trust.REVOKE, request)
        await asyncio.sleep(1)
        assert stolen.name not in voters(world)
        assert (await world.rotation())["Exposed"]
        assert await world.renewals(thief, forged) == [stolen.name]
        assert all(c.tls.gate.rejection(forged.material.identity) for c in world.clients)
        await world.rotate()
        await world.rotated()
        await asyncio.sleep(15)
        assert not (await world.rotation())["Exposed"]
        assert await world.renewals(thief, forged) == [stolen.name]
        assert stolen.name not in voters(world)
        known = stolen.process.store.snapshot()
        assert known.node_authority().ca_certificate_pem == world.first_ca[0]
        assert known.index < revocations(world.state)[0].create_index


async def test_a_host_can_join_while_only_known_keys_are_accepted(tmp_path):
    async with trust_world(tmp_path) as world:
        await world.revoke(next(s for s in world.servers if s is not world.leader()).name)
        new = world.add_host("new", "server")
        gates = [world.leader().tls.gate, world.clients[0].tls.gate]
        await asyncio.sleep(1)
        assert all(gate.rejection(new.material.identity) for gate in gates)
        await join(world, new.material.key_file.read_bytes(), "server")
        await until(lambda: not any(gate.rejection(new.material.identity) for gate in gates))
        client_as_server = msgspec.structs.replace(
            world.clients[0].tls.material.identity, role="server"
        )
        assert all(gate.rejection(client_as_server) for gate in gates)


async def test_a_restore_undoes_neither_a_revocation_nor_a_rotation(tmp_path):
    async with trust_world(tmp_path) as world:
        snapshot, stolen = await save(world), world.clients[0]
        await world.revoke("c0")
        await world.rotate()
        await world.rotated()
        before = (await world.rotation(), revocations(world.state))
        await restore(world, snapshot)
        await asyncio.sleep(2)
        assert world.state.node(stolen.node_id) is not None
        assert (await world.rotation(), revocations(world.state)) == before
        assert world.leader().process.server.authenticator.look_up(stolen.node.secret_id) is None
        await world.run_job("web", 2)
        await until(lambda: len(world.running()) == 2, seconds=120)
        assert not stolen.running


async def test_cluster_rebuilt_from_a_snapshot_keeps_and_lists_its_revocations(tmp_path):
    async with trust_world(tmp_path) as world:
        await world.revoke("c0")
        await world.rotate()
        await world.rotated()
        snapshot, ca = await save(world), Keyring().open(world.state.node_authority())
        await world.revoke("c1")
        await asyncio.sleep(1)
        for server in world.servers:
            await server.lose_disk()
            (server.tls.directory / "trust.json").unlink()
        for server in world.servers:
            await server.start()
        await until(world.leader)
        ca_request = AuthorityRequest(
            certificate=ca.ca_certificate_pem.decode(), key=ca.ca_key_pem.decode()
        )
        await world.call(joining.SET_AUTHORITY, AuthorityWrite(authority=ca_request))
        await restore(world, snapshot)
        await asyncio.sleep(3)
        assert [revocation.name for revocation in revocations(world.state)] == ["c0"]
        assert (await world.rotation())["Retired"] == [world.first_ca[0].decode()]
        warning = new_cluster_warning(world.state, "noon")
        assert (
            f"saved at noon and contains only these revocations:\n  client c0 {world.clients[0].node_id}\n"
            in warning
        )
        # The advice works, and a client that saw the later revocation has not forgotten it.
        assert "revoked" in world.hosts["c2"].gate.rejection(world.hosts["c1"].material.identity)
        await world.revoke("c1")
        assert [revocation.name for revocation in revocations(world.state)] == ["c0", "c1"]


async def test_a_cluster_with_migrated_data_records_and_revokes_certificates(
    tmp_path,
):
    world = TrustWorld(1, tmp_path, servers=1, clients=1)
    (server,) = world.servers
    server.formats = (1, 9)
    try:
        await world.start()
        await until(lambda: world.leader() and world.state.node_count())
        await world.store_ca()
        await server.upgrade()
        await asyncio.sleep(10)
        assert list(agent_certificates(world.state))
        await world.revoke("c0")
        assert [revocation.name for revocation in revocations(world.state)] == ["c0"]
    finally:
        await world.close()


async def test_a_shared_certificate_is_only_revoked_by_force(tmp_path):
    def share(world):
        for name in ("cert.pem", "key.pem"):
            shutil.copy(world.hosts["c0"].directory / name, world.hosts["c1"].directory / name)

    async with trust_world(tmp_path, prepare=share, own_ca=False, servers=1) as world:
        material = world.hosts["c0"].material
        for request in (
            {"node": "c0"},
            {"certificate": material.certificate_file.read_text()},
            {"serial": material.identity.serial},
        ):
            with pytest.raises(ConflictError, match=r"shared by client c0 .*client c1 .*-force"):
                await world.revoke(**request)
        assert revocations(world.state) == []
        assert [row["Name"] for row in (await world.revoke("c0", force=True))["Revoked"]] in (
            ["c0", "c1"],
            ["c1", "c0"],
        )
        assert [node.name for node in world.state.nodes()] == ["c2"]


async def test_mistaken_revocations_are_rejected(tmp_path):
    async with trust_world(tmp_path, servers=1, clients=1) as world:
        own = world.hosts["c0"].material.certificate_file.read_text()
        for request, error, message in (
            ({}, InvalidRequestError, "exactly one"),
            ({"node": "c9"}, NotFoundError, "no client or server"),
            ({"node": world.clients[0].node_id[:4]}, NotFoundError, "at least 8"),
            ({"node": "s0"}, ConflictError, "without a quorum"),
            ({"serial": "xyz"}, InvalidRequestError, "hexadecimal"),
            ({"certificate": "text"}, InvalidRequestError, "not a PEM certificate"),
            ({"certificate": world.first_ca[0].decode()}, InvalidRequestError, "rotate-ca"),
            ({"certificate": own}, ConflictError, "nomadpy node revoke"),
        ):
            with pytest.raises(error, match=message):
                await world.revoke(**request)
        assert revocations(world.state) == []
