"""Which of two machines keeps a host's identity, and who may ask."""

import asyncio
import contextlib

import pytest
from msgspec.structs import replace

from nomadpy.models.cluster.machines import (
    MACHINE_ATTRIBUTE,
    ClaimReply,
    IdentityClaim,
    MachineReply,
)
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import machines
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, PermissionDeniedError
from tests.support.server.server_world import running

ORIGINAL, COPY, OTHER_COPY = (f"192.0.2.{number}:4646/hardware-{number}" for number in (1, 2, 3))


async def claim_as(world, role, claim):
    network = world.cluster.network.host(f"claiming-{role}", role=role)
    pool = Pool(network, Dispatcher(), SeededEntropy(role))
    try:
        return await pool.call(world.servers[0].address, machines.CLAIM, claim, timeout_s=30)
    finally:
        await pool.close()


@contextlib.asynccontextmanager
async def responding(node):
    async def machine(_context, _request):
        return MachineReply(machine=ORIGINAL)

    dispatcher = Dispatcher()
    dispatcher.register(machines.NODE_MACHINE, machine)
    async with node.attached(dispatcher, node.world.servers[0].address):
        yield


async def original_node(world):
    return await world.node(attributes={MACHINE_ATTRIBUTE: ORIGINAL})


async def test_only_a_server_certificate_can_claim_a_servers_identity():
    async with running() as world:
        claim = IdentityClaim(machine=COPY, server_id=world.leader.server.core.settings.id)
        await claim_as(world, "server", claim)
        with pytest.raises(PermissionDeniedError):
            await claim_as(world, "client", claim)


async def test_a_claim_needs_the_nodes_secret_and_a_short_machine_name():
    async with running() as world:
        node = await original_node(world)
        claim = IdentityClaim(machine="x" * 300, node_id=node.id, secret_id=node.node.secret_id)
        assert await claim_as(world, "client", claim) == ClaimReply()
        with pytest.raises(PermissionDeniedError):
            await claim_as(world, "client", replace(claim, secret_id="wrong"))
        with pytest.raises(InvalidRequestError, match="300 characters"):
            await claim_as(world, "client", replace(claim, machine="x" * 301))


@pytest.mark.parametrize(
    ("machine", "responds", "is_quarantined", "holder"),
    [
        (ORIGINAL, True, False, ""),
        (COPY, True, False, ORIGINAL),
        (COPY, False, False, ""),
        (COPY, False, True, ORIGINAL),
    ],
)
async def test_a_node_keeps_its_identity_while_it_responds(
    machine, responds, is_quarantined, holder
):
    async with running() as world:
        node = await original_node(world)
        claim = IdentityClaim(
            machine=machine,
            node_id=node.id,
            secret_id=node.node.secret_id,
            is_quarantined=is_quarantined,
        )
        async with responding(node) if responds else contextlib.nullcontext():
            reply = await claim_as(world, "client", claim)
        assert reply == ClaimReply(holder=holder, from_leader=bool(holder))


async def test_one_copy_at_a_time_takes_over_a_silent_node():
    async with running() as world:
        node = await original_node(world)
        async with responding(node):
            with pytest.raises(ConflictError, match=r"running at 192\.0\.2\.1"):
                await node.register(attributes={MACHINE_ATTRIBUTE: COPY})
        await node.register(attributes={MACHINE_ATTRIBUTE: COPY})
        with pytest.raises(ConflictError, match=r"running at 192\.0\.2\.2"):
            await node.register(attributes={MACHINE_ATTRIBUTE: OTHER_COPY})
        await asyncio.sleep(15)
        await node.register(attributes={MACHINE_ATTRIBUTE: OTHER_COPY})
