"""CA rotation in a simulated cluster with real certificates."""

import asyncio

import pytest

from nomadpy.models.cluster.joining import JoinTokenRequest, JoinTokenWrite
from nomadpy.pki.certificate_ids import ca_id
from nomadpy.pki.rotation import succeeds
from nomadpy.rpc.methods import joining
from nomadpy.runtime.errors import ConflictError, NotFoundError
from nomadpy.state.persistence.archive import without_secrets
from nomadpy.state.tables.trust import trust_state
from tests.support.simulation.trust_world import join, trust_world
from tests.support.simulation.waiting import until


def assert_only_new_ca(world, names):
    new = ca_id(world.state.node_authority().ca_certificate_pem)
    assert new != ca_id(world.first_ca[0])
    for name in names:
        material = world.hosts[name].material
        assert (material.issuer, material.trusted) == (new, (new,)), name
        assert material.ca_file.read_text() == material.ca_pem


async def watch_connectivity(world, problems):
    """Check that no two agents would ever reject each other, even if one is down."""
    names = list(world.hosts)
    while True:
        problems += world.rejections(names)
        await asyncio.sleep(0.1)


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("phase", ["trust", "reissue", "retire"])
async def test_a_rotation_survives_losing_the_leader_in_any_phase(tmp_path, phase, seed):
    async with trust_world(tmp_path, seed) as world, asyncio.TaskGroup() as tasks:
        await world.run_job("web", 3)
        await until(lambda: len(world.running()) == 3)
        before, problems = world.running(), []
        watcher = tasks.create_task(watch_connectivity(world, problems))
        await world.rotate()
        while world.phase != phase:
            assert world.phase, "the rotation ended without this phase"
            await asyncio.sleep(0.001)
        leader, client = world.leader(), world.entropy.choice(world.clients)
        await leader.crash(power=seed == 1)
        await client.crash(power=False)
        await asyncio.sleep(1)
        client.start()
        await world.run_job("during", 0)
        await asyncio.sleep(world.entropy.uniform(1, 8))
        await leader.start()
        await world.rotated()
        await until(
            lambda: len(leader.tls.material.trusted) == 1 and not leader.tls.gate.bundle.server_keys
        )
        watcher.cancel()
        assert problems == []
        assert_only_new_ca(world, world.hosts)
        assert world.running() == before
        assert len(trust_state(world.state).retired_cas) == 1


async def test_requests_succeed_throughout_two_rotations_and_a_full_restart(tmp_path):
    async with trust_world(tmp_path) as world:
        for _ in range(2):
            await world.rotate()
            while world.phase:
                await world.run_job("web", 0)
                await asyncio.sleep(0.05)
        assert_only_new_ca(world, world.hosts)
        chain = b"".join(trust_state(world.state).chain)
        assert succeeds(world.state.node_authority().ca_certificate_pem, chain, world.first_ca[0])
        for server in world.servers:
            await server.crash(power=True)
        for server in world.servers:
            await server.start()
        await until(world.leader)
        await world.run_job("after", 1)
        await until(world.running)
        assert_only_new_ca(world, world.hosts)


async def test_a_rotation_waits_for_an_offline_client_and_resumes(tmp_path):
    async with trust_world(tmp_path) as world:
        client = world.clients[0]
        await client.crash(power=False)
        await world.call(joining.CREATE_TOKEN, JoinTokenWrite(request=JoinTokenRequest()))
        started = await world.rotate()
        assert not list(world.state.join_tokens())
        await asyncio.sleep(40)
        again = await world.rotate()
        assert (again["Phase"], again["StartTime"]) == ("reissue", started["StartTime"])
        assert [(row["Name"], row["Reason"]) for row in again["Waiting"]] == [("c0", "offline")]
        client.start()
        await world.rotated()
        assert_only_new_ca(world, world.hosts)


async def test_force_leaves_an_offline_client_behind_and_names_it(tmp_path):
    async with trust_world(tmp_path) as world:
        await world.clients[0].crash(power=False)
        await world.rotate()
        await until(lambda: world.phase == "reissue")
        await world.rotate(force="true")
        await world.rotated()
        assert [row["Name"] for row in (await world.rotation())["LeftBehind"]] == ["c0"]
        assert world.rejections(["s0", "c0"]) == ["s0 rejects c0: s0 does not trust the CA of c0"]


async def test_the_holder_of_a_leaked_ca_key_gets_no_certificate_from_the_new_ca(tmp_path):
    async with trust_world(tmp_path) as world:
        forged = world.add_host("forged", "server")
        pool = world.outsider("forged", forged)
        assert await world.renewals(pool, forged) == ["s0", "s1", "s2"]
        await world.rotate()
        await until(lambda: world.phase == "reissue")
        while world.phase:
            assert await world.renewals(pool, forged) == []
            await asyncio.sleep(0.1)
        await asyncio.sleep(5)
        assert await world.renewals(pool, forged) == []


async def test_a_server_that_missed_a_rotation_keeps_the_certificate_it_rejoined_with(tmp_path):
    async with trust_world(tmp_path) as world:
        server = next(server for server in world.servers if server is not world.leader())
        await server.crash(power=False)
        await world.rotate(force="true")
        await asyncio.sleep(30)
        assert [row["Name"] for row in (await world.rotation())["Waiting"]] == [server.name]
        await world.rotated()  # after autopilot has removed it
        assert [row["Name"] for row in (await world.rotation())["LeftBehind"]] == [server.name]
        files = server.tls.material
        admission = await join(world, files.key_file.read_bytes(), "server")
        assert succeeds(
            admission["Authority"].encode(), trust_state(world.state).chain[0], world.first_ca[0]
        )
        files.ca_file.write_text(admission["Authority"])
        files.certificate_file.write_text(admission["Certificate"])
        await server.start()
        await until(lambda: server.process.store.index >= world.state.index)
        await asyncio.sleep(2)
        assert_only_new_ca(world, [server.name])


async def test_a_redacted_snapshot_holds_no_key_of_the_next_ca(tmp_path):
    async with trust_world(tmp_path, servers=1, clients=1) as world:
        await world.rotate()
        assert trust_state(world.state).next_ca.wrapped is not None
        assert trust_state(without_secrets(world.state)).next_ca.wrapped is None


async def test_cluster_with_manual_certificates_gets_rotation_instructions(tmp_path):
    async with trust_world(tmp_path, own_ca=False, servers=1, clients=0) as world:
        with pytest.raises(NotFoundError, match=r"issued manually.*SIGHUP"):
            await world.rotate()


async def test_a_federated_region_cannot_rotate(tmp_path):
    def federate(world):
        world.settings["federated_regions"] = ("west",)

    async with trust_world(tmp_path, prepare=federate, servers=1, clients=0) as world:
        with pytest.raises(ConflictError, match=r"federated region.*west"):
            await world.rotate()


async def test_a_client_of_an_older_release_prevents_a_rotation_but_can_be_revoked(tmp_path):
    async with trust_world(tmp_path, servers=1, clients=1) as world:
        old = type(world.clients[0])(world, 1)
        old.tls.start = lambda *_: None
        old.start()
        await asyncio.sleep(5)
        with pytest.raises(ConflictError, match=r"client c1 .*upgrade them"):
            await world.rotate()
        assert [row["Name"] for row in (await world.revoke("c1"))["Revoked"]] == ["c1"]
        await world.rotate()
        await world.rotated()
        await old.crash(power=False)


async def test_a_node_secret_from_an_earlier_snapshot_is_no_token_after_a_rotation(tmp_path):
    async with trust_world(tmp_path) as world:
        await until(lambda: world.leader() and list(world.state.nodes()))
        secret = next(iter(world.state.nodes())).secret_id
        assert world.leader().process.server.authenticator.look_up(secret)
        await world.rotate()
        await world.rotated()
        assert world.leader().process.server.authenticator.look_up(secret) is None
        await world.run_job("web", 1)
        await until(lambda: len(world.running()) == 1)
