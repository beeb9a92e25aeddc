"""Make the requests to nodes that copy volumes and act on their replicas, and wait for the results."""

import asyncio
import contextlib
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from nomadpy.models.calls.volume_replicas import (
    ReplicaAction,
    ReplicaRequest,
    ReplicatedVolume,
    ReplicaTransfer,
    ReplicaTransferReply,
)
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_replica import ReplicaGeneration
from nomadpy.rpc.methods import client
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NomadError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.forward import Router

TIMEOUT_S = 45.0
_CANCEL_TIMEOUT_S = 5.0
_POLL_S = 0.5


def identity_of(volume: HostVolume) -> ReplicatedVolume:
    """Return what a node needs to know about a volume."""
    return ReplicatedVolume(
        id=volume.id, namespace=volume.namespace, name=volume.name, epoch=volume.epoch
    )


def new_transfer(core: Core, volumes: Sequence[HostVolume], target_id: str) -> ReplicaTransfer:
    """Return a routine transfer of volumes that share a node."""
    return ReplicaTransfer(
        id=core.entropy.uuid(),
        secret=core.entropy.uuid(),
        node_id=volumes[0].node_id,
        source_node_id=volumes[0].node_id,
        target_node_id=target_id,
        volumes=[identity_of(volume) for volume in volumes],
    )


async def run_transfer(
    router: Router, transfer: ReplicaTransfer, is_wanted: Callable[[], bool]
) -> ReplicaTransferReply:
    """Run a transfer to its end. Raises NomadError, which is a ConflictError if it stopped being wanted."""

    async def run() -> ReplicaTransferReply | NomadError:
        try:
            expected = replace(transfer, node_id=transfer.target_node_id)
            await router.call(client.EXPECT_REPLICA, expected, timeout_s=TIMEOUT_S)
            while True:
                reply = await router.call(client.SEND_REPLICA, transfer, timeout_s=TIMEOUT_S)
                if reply.done:
                    return reply
                await asyncio.sleep(_POLL_S)
        except NomadError as error:
            return error

    async with asyncio.TaskGroup() as group:
        running = group.create_task(run(), name=f"transfer {transfer.id}")
        while is_wanted() and not running.done():
            await asyncio.wait([running], timeout=_POLL_S)
        running.cancel()
    result = ConflictError("the transfer was canceled") if running.cancelled() else running.result()
    if isinstance(result, ReplicaTransferReply):
        return result
    # If the source does not hear this, the next transfer or a higher epoch ends this one.
    with contextlib.suppress(NomadError):
        await router.call(
            client.SEND_REPLICA, replace(transfer, cancel=True), timeout_s=_CANCEL_TIMEOUT_S
        )
    raise result


async def act_on_replica(
    router: Router,
    node_id: str,
    volume: ReplicatedVolume,
    action: ReplicaAction,
    generation: ReplicaGeneration | None = None,
) -> list[ReplicaGeneration]:
    """Return the node's generations after an action, oldest first. Raises NomadError."""
    request = ReplicaRequest(node_id=node_id, volume=volume, action=action, generation=generation)
    while True:
        reply = await router.call(client.REPLICA, request, timeout_s=TIMEOUT_S)
        if reply.error:
            raise InvalidRequestError(reply.error)
        if reply.done:
            return reply.generations
        await asyncio.sleep(_POLL_S)
