"""Choose the node for a test restore or a database's backup, and wait for its result."""

import asyncio
import contextlib

from msgspec.structs import replace

from nomadpy.feature_state.images import in_namespace
from nomadpy.models.cluster.backup_calls import BackupTask, MemberReport, TaskResult
from nomadpy.models.cluster.backups import BackupItem
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods.backups import RUN_TASK
from nomadpy.runtime.errors import IndefiniteError, NomadError
from nomadpy.server.kernel.core import Core
from nomadpy.server.storage.backup_policy import (
    are_keys_withheld,
    covers,
    has_current_settings,
    policy_of,
)
from nomadpy.server.storage.host_volumes.rules import backup_problem

CALL_TIMEOUT_S = 30.0
ATTEMPTS = 3
RETRY_S = 5.0
NODE_WAIT_S = 30
_NO_NODE = "Not tested, because its node is not ready or lacks restic"


class NodeTasks:
    """The leader's side of ClientBackup.Run."""

    def __init__(self, core: Core, caller: Caller) -> None:
        self._core = core
        self._caller = caller

    async def run(self, task: BackupTask) -> TaskResult:
        """Run a task to its end. Raises NomadError if the node does not respond."""
        task, failures = replace(task, id=self._core.entropy.uuid()), 0
        while True:
            try:
                result = await self._caller.call(RUN_TASK, task, timeout_s=CALL_TIMEOUT_S)
            except NomadError:
                if (failures := failures + 1) == ATTEMPTS:
                    raise
                await asyncio.sleep(RETRY_S)
            else:
                if not result.busy:
                    return result
                failures = 0

    async def primary(self, database: BackupItem) -> tuple[BackupTask, MemberReport] | None:
        """Return a task that is addressed to a database's primary, and that member's report."""
        for alloc in self._core.snapshot().allocs_by_job(database.namespace, database.name):
            if alloc.client_status == "running":
                task = BackupTask(
                    id="", node_id=alloc.node_id, kind="database-status", alloc_id=alloc.id
                )
                with contextlib.suppress(NomadError):
                    if (member := (await self.run(task)).member) and member.role == "primary":
                        return task, member
        return None

    async def test(self, item: BackupItem, disk_bytes: int, download_bytes: int) -> TaskResult:
        """A test that cannot run is skipped rather than failed, because that says nothing about the backup."""
        if item.kind == "repository" and are_keys_withheld(self._core.snapshot()):
            return await self._test_repositories(item, download_bytes)
        if item.kind == "database":
            if (primary := await self.primary(item)) is None:
                return TaskResult(note="Not tested, because the database has no primary")
            task = replace(primary[0], kind="database")
        elif node_id := await self._wait_for_node(item):
            task = BackupTask(
                id="",
                node_id=node_id,
                kind="volume",
                namespace=item.namespace,
                name=item.name,
                volume_id=item.id,
            )
            task = replace(task, kind=item.kind)
        else:
            return TaskResult(note=_NO_NODE)
        return await self._try(replace(task, disk_bytes=disk_bytes, download_bytes=download_bytes))

    async def _test_repositories(self, item: BackupItem, download_bytes: int) -> TaskResult:
        """Each volume name has a repository, which only a node with such a volume can read."""
        state = self._core.snapshot()
        volumes = {
            volume.name: volume
            for volume in state.host_volumes(item.namespace)
            if volume.last_backup_time and covers(state, volume)
        }
        results: dict[str, TaskResult] = {}
        for name, volume in volumes.items():
            # What a small repository leaves of its share goes to the later ones.
            spent = sum(result.downloaded_bytes for result in results.values())
            share = (download_bytes - spent) // (len(volumes) - len(results))
            if node_id := await self._wait_for_node(replace(item, id=volume.id)):
                task = BackupTask(
                    id="",
                    node_id=node_id,
                    kind="repository",
                    namespace=item.namespace,
                    name=name,
                    download_bytes=share,
                )
                results[name] = await self._try(task)
            else:
                results[name] = TaskResult(note=_NO_NODE)
        errors = [f'Volume "{name}": {row.error}' for name, row in results.items() if row.error]
        skipped_first = sorted(results.items(), key=lambda pair: pair[1].passed)
        notes = [f'{row.note} (volume "{name}")' for name, row in skipped_first if row.note]
        return TaskResult(
            passed=bool(results) and all(result.passed for result in results.values()),
            error=errors[0] if errors else "",
            note=notes[0] if notes else "",
            downloaded_bytes=sum(result.downloaded_bytes for result in results.values()),
        )

    async def _try(self, task: BackupTask) -> TaskResult:
        try:
            return await self.run(task)
        except IndefiniteError as error:
            return TaskResult(note=f"Not tested, because its node did not respond: {error.message}")
        except NomadError as error:
            return TaskResult(
                note=f"Not tested, because its node is unreachable or needs an upgrade: {error.message}"
            )

    async def _wait_for_node(self, item: BackupItem) -> str:
        """A node learns of changed settings with its next heartbeat, and a skipped test waits for an hour."""
        for _ in range(NODE_WAIT_S):
            if node_id := self._node_for(item):
                return node_id
            await asyncio.sleep(1)
        return ""

    def _node_for(self, item: BackupItem) -> str:
        """Data is restored only on a node that already has the namespace's data."""
        state = self._core.snapshot()
        if item.kind == "images":
            node_ids = [
                node for image in in_namespace(state, item.namespace) for node in image.nodes
            ]
        else:
            volumes = state.host_volumes(item.namespace, item.id)
            node_ids = [volume.node_id for volume in volumes if volume.last_backup_time]
        for node in filter(None, map(state.node, node_ids)):
            if (
                node.status == "ready"
                and not backup_problem(node)
                and has_current_settings(policy_of(state), node)
            ):
                return node.id
        return ""
