"""A simulated user that creates and deletes host volumes, and the checks of the final state."""

import asyncio
import re

import msgspec

from nomadpy.models.calls import (
    HostVolumeWrite,
    Write,
)
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.models.nodes.host_volume import (
    FILE_SYSTEM,
    READY,
    SINGLE_WRITER,
    HostVolume,
    HostVolumeCapability,
    HostVolumeWritten,
)
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import host_volumes
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import DefiniteError, NomadError
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.invariants import ViolationError, is_live
from nomadpy.simulator.node_volumes import PLUGIN
from nomadpy.state.engine.snapshot import Snapshot

DATA, STATE = "data", "state"
WANTED = ((f"{DATA}[0]", 0), (f"{DATA}[1]", 1), (f"{DATA}[2]", 2), (STATE, 3), (STATE, 4))
"""Volumes that jobs use, and the numbers of the nodes that have them."""
CALL_TIMEOUT_S = 20.0
TAKEN_BACK = "earlier attempt of this request was rolled back"
STILL_LISTED = re.compile(r"It is still registered .*; delete volume (\S+)$")
"""The end of an error that asks the user to remove what a failed request left."""


class VolumeUser:
    """Maintains the WANTED volumes, and creates and deletes others. It retries unanswered requests unchanged."""

    def __init__(self, cluster: SimCluster, entropy: SeededEntropy) -> None:
        self._cluster = cluster
        self._entropy = entropy
        self._requests: dict[tuple[str, int], str] = {}
        self._created: dict[tuple[str, int], str] = {}
        self._indeterminate: set[str] = set()  # requests with at least one indeterminate attempt
        self._scratch = 0
        self._leftover: str | None = None  # a volume that an error asked to delete
        self._last = ""

    async def run(self, stop: asyncio.Event) -> None:
        """Send requests at random intervals until `stop` is set."""
        while not stop.is_set():
            missing = [key for key in WANTED if key not in self._created]
            if missing:
                await self._create(*missing[0])
            elif self._scratch % 2:
                await self._remove((f"scratch-{self._scratch // 2}", self._scratch % 5))
            else:
                await self._create(f"scratch-{self._scratch // 2}", (self._scratch + 1) % 5)
            await asyncio.sleep(self._entropy.uniform(0.2, 3.0))

    async def settle(self) -> None:
        """After healing, retry every unanswered request until it gets a response."""
        for volume_key in [*WANTED, *(key for key in self._requests if key not in WANTED)]:
            for _ in range(20):
                if volume_key in self._created:
                    break
                await self._create(*volume_key)
                await asyncio.sleep(0.5)
            else:
                raise ViolationError(f"volume {volume_key[0]} cannot be made: {self._last}")

    async def _create(self, name: str, number: int) -> None:
        if self._leftover is not None:
            response = await self._delete(self._leftover)
            if not isinstance(response, Answer) and "not found" not in self._last:
                return
            self._leftover = None
        key = (name, number)
        request_id = self._requests.setdefault(key, self._entropy.uuid())
        clients = self._cluster.clients
        volume = HostVolume(
            name=name,
            plugin_id=PLUGIN,
            node_id=clients[number % len(clients)].node.id,
            requested_capabilities=[
                HostVolumeCapability(attachment_mode=FILE_SYSTEM, access_mode=SINGLE_WRITER)
            ],
        )
        response = await self._call(
            host_volumes.CREATE,
            HostVolumeWrite(volume=volume, options=WriteOptions(request_id=request_id)),
        )
        if isinstance(response, NomadError):
            if not isinstance(response, DefiniteError):
                self._indeterminate.add(request_id)
            elif leftover := STILL_LISTED.search(response.message):
                self._leftover = leftover[1]
                self._requests[key] = self._entropy.uuid()
            elif request_id not in self._indeterminate or TAKEN_BACK in response.message:
                # Nothing was created, so the next attempt is a new request.
                self._requests[key] = self._entropy.uuid()
        elif response is None:
            self._indeterminate.add(request_id)
        else:
            created = msgspec.json.decode(response.body, type=HostVolumeWritten)
            assert created.volume is not None
            self._created[key] = created.volume.id
            self._scratch += name.startswith("scratch")

    async def _remove(self, key: tuple[str, int]) -> None:
        volume_id = next((v for (name, _), v in self._created.items() if name == key[0]), "")
        if await self._delete(volume_id) is not None:
            self._scratch += 1

    async def _delete(self, volume_id: str) -> Answer | NomadError | None:
        return await self._call(host_volumes.DELETE, Write(id=volume_id, options=WriteOptions()))

    async def _call[Q: msgspec.Struct](
        self, method: Method[Q, Answer], request: Q
    ) -> Answer | NomadError | None:
        """Return the response, the error, or None if there was neither."""
        if not self._cluster.live():
            return None
        try:
            response = await self._cluster.request(
                self._entropy, method, request, within_s=CALL_TIMEOUT_S
            )
        except TimeoutError:
            return None
        except NomadError as error:
            self._last = error.message
            return error
        assert isinstance(response, Answer)
        return response


def check_volumes(cluster: SimCluster, snapshot: Snapshot, *, restored: bool) -> None:
    """Check that the settled nodes and servers agree on the volumes, and that jobs have theirs.

    restored: a snapshot was restored, so the servers do not know about volumes created after it.
    """
    for client in cluster.clients:
        node = snapshot.node(client.node.id)
        on_disk = {volume.id for volume in client.volumes.offered.values()}
        reported = {volume.id for volume in ((node.host_volumes if node else None) or {}).values()}
        known = {volume.id for volume in snapshot.host_volumes_by_node(client.node.id)}
        ready = {
            volume.id
            for volume in snapshot.host_volumes_by_node(client.node.id)
            if volume.state == READY
        }
        if reported != on_disk:
            raise ViolationError(f"{client.name} has volumes {on_disk}, but reports {reported}")
        if not restored and (ready - on_disk or on_disk - known):
            raise ViolationError(
                f"{client.name} has volumes {on_disk}; servers know {known}, ready {ready}"
            )
    for claim in snapshot.volume_claims():
        alloc = snapshot.alloc(claim.alloc_id)
        volume = snapshot.host_volume(claim.namespace, claim.volume_id)
        if alloc is not None and is_live(alloc) and volume and alloc.node_id != volume.node_id:
            raise ViolationError(f"{alloc.id} holds {volume.id} and is not on its node")
