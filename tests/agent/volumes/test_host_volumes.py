"""A node's host volumes: server requests, persistence and availability to jobs."""

import asyncio
import os
import sqlite3
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from nomadpy.agent.state.local_state import LocalState, MemoryState, SQLiteState
from nomadpy.agent.volumes import host_volumes
from nomadpy.agent.volumes.host_volumes import HostVolumes, VolumeInUseError, VolumeNameTakenError
from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeCopyRequest
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.models.nodes.node import Node as ReportedNode
from nomadpy.models.nodes.volume_backup import copies_on
from nomadpy.models.nodes.volume_names import find_volume
from nomadpy.runtime.errors import InvalidRequestError, NomadError, NotFoundError

pytestmark = pytest.mark.real_time

VOLUME_ID = "11111111-2222-4333-8444-555555555555"
OTHER_VOLUME_ID = "22222222-2222-4333-8444-555555555555"

PLUGIN = """#!/bin/sh
case "$1" in
  fingerprint) echo '{"version": "1.0"}' ;;
  create) echo create >> "$DHV_PLUGIN_DIR/calls.log"
          test -e "$DHV_PLUGIN_DIR/refuse" && { echo '{"error": "refused"}'; exit 1; }
          mkdir -p "$DHV_VOLUMES_DIR/$DHV_VOLUME_NAME"
          printf '{"path": "%s", "bytes": %s}' "$DHV_VOLUMES_DIR/$DHV_VOLUME_NAME" "$DHV_CAPACITY_MIN_BYTES" ;;
  delete) echo delete >> "$DHV_PLUGIN_DIR/calls.log"
          test -e "$DHV_PLUGIN_DIR/refuse" && { echo '{"error": "refused"}'; exit 1; }
          rm -rf "$DHV_CREATED_PATH" ;;
esac
"""


class Node:
    """The disk and local state that persist across agent restarts."""

    def __init__(self, directory: Path, state: LocalState | None = None) -> None:
        self.folder = directory
        self.state = state or MemoryState()
        self.static: dict[str, HostVolumeInfo] = {}
        self.users: dict[str, list[str]] = {}
        self.changes = 0
        (directory / "plugins").mkdir(exist_ok=True)
        plugin = directory / "plugins/plug"
        plugin.write_text(PLUGIN)
        plugin.chmod(0o755)

    @asynccontextmanager
    async def agent(self) -> AsyncIterator[HostVolumes]:
        volumes = HostVolumes(
            self.state,
            volumes_dir=str(self.folder / "volumes"),
            plugin_dir=str(self.folder / "plugins"),
            node_pool="default",
            node_id=lambda: "node",
            static=self.static,
            changed=self._changed,
            users=lambda name: self.users.get(name, []),
            namespace_of=lambda alloc_id: alloc_id.partition("@")[2] or "default",
        )
        await volumes.load()
        async with asyncio.TaskGroup() as group:
            task = group.create_task(volumes.run())
            await volumes.restored.wait()
            yield volumes
            task.cancel()

    def _changed(self) -> None:
        self.changes += 1

    def calls(self) -> list[str]:
        path = self.folder / "plugins/calls.log"
        return path.read_text().split() if path.exists() else []


def create(volume_id: str = VOLUME_ID, name: str = "data", **kwargs: Any) -> Any:
    fields = {"id": volume_id, "name": name, "node_id": "node", "plugin_id": "mkdir", **kwargs}
    return calls.ClientHostVolumeCreateRequest(**fields)


def register(path: str, volume_id: str = VOLUME_ID, name: str = "data", **kwargs: Any) -> Any:
    return calls.ClientHostVolumeRegisterRequest(
        id=volume_id, name=name, node_id="node", host_path=path, **kwargs
    )


def delete(volume_id: str = VOLUME_ID, name: str = "data", plugin_id: str = "mkdir") -> Any:
    return calls.ClientHostVolumeDeleteRequest(
        id=volume_id, name=name, node_id="node", plugin_id=plugin_id
    )


async def test_a_created_volume_is_offered_and_reported_immediately(tmp_path: Path) -> None:
    node = Node(tmp_path)
    async with node.agent() as volumes:
        before = node.changes
        reply = await volumes.create(None, create())
        path = str(tmp_path / "volumes" / VOLUME_ID)
        assert (reply.volume_name, reply.volume_id, reply.host_path) == ("data", VOLUME_ID, path)
        assert volumes.offered() == {"data": HostVolumeInfo(name="data", path=path, id=VOLUME_ID)}
        assert node.changes > before
        attributes = dict(volumes.attributes())
        # Only hosts with loop devices have this one.
        attributes.pop("plugins.host_volume.preview-disk.version", None)
        assert attributes == {
            "plugins.host_volume.mkdir.version": "0.0.1",
            "plugins.host_volume.plug.version": "1.0",
        }


async def test_a_repeated_create_does_not_call_the_plugin(tmp_path: Path) -> None:
    node = Node(tmp_path)
    async with node.agent() as volumes:
        request = create(plugin_id="plug", requested_capacity_min_bytes=7)
        first = await volumes.create(None, request)
        assert first.capacity_bytes == 7
        assert await volumes.create(None, request) == first
        assert node.calls() == ["create"]
        larger = create(plugin_id="plug", requested_capacity_min_bytes=9)
        assert (await volumes.create(None, larger)).capacity_bytes == 9
        assert node.calls() == ["create", "create"]


async def test_duplicate_names_are_rejected(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.static["fixed"] = HostVolumeInfo(name="fixed", path="/srv")
    async with node.agent() as volumes:
        await volumes.create(None, create())
        with pytest.raises(VolumeNameTakenError, match=f"already exists on this node.*{VOLUME_ID}"):
            await volumes.create(None, create(OTHER_VOLUME_ID))
        with pytest.raises(VolumeNameTakenError):
            await volumes.register(None, register(str(tmp_path), OTHER_VOLUME_ID))
        with pytest.raises(VolumeNameTakenError, match="configuration"):
            await volumes.create(None, create(OTHER_VOLUME_ID, "fixed"))
        with pytest.raises(InvalidRequestError, match="is already named"):
            await volumes.create(None, create(VOLUME_ID, "other"))
        assert sorted(os.listdir(tmp_path / "volumes")) == [VOLUME_ID]


async def test_only_one_concurrent_create_gets_a_name(tmp_path: Path) -> None:
    node = Node(tmp_path)
    async with node.agent() as volumes:
        results = await asyncio.gather(
            volumes.create(None, create(VOLUME_ID)),
            volumes.create(None, create(OTHER_VOLUME_ID)),
            return_exceptions=True,
        )
        assert [type(r) is VolumeNameTakenError for r in results].count(True) == 1
        assert len(volumes.offered()) == 1


@pytest.mark.parametrize(
    ("volume_id", "name"),
    [
        ("../../etc", "data"),
        ("", "data"),
        ("a/b", "data"),
        (".", "data"),
        (VOLUME_ID, ""),
        (VOLUME_ID, "a\0b"),
    ],
)
async def test_escaping_ids_and_empty_names_are_rejected(
    tmp_path: Path, volume_id: str, name: str
) -> None:
    node = Node(tmp_path)
    async with node.agent() as volumes:
        with pytest.raises(InvalidRequestError):
            await volumes.create(None, create(volume_id, name))
        with pytest.raises(InvalidRequestError):
            await volumes.delete(None, delete(volume_id, name))


async def test_an_unknown_plugin_is_reported(tmp_path: Path) -> None:
    async with Node(tmp_path).agent() as volumes:
        with pytest.raises(NotFoundError, match="'zfs'"):
            await volumes.create(None, create(plugin_id="zfs"))


async def test_a_registered_directory_outlives_its_volume(tmp_path: Path) -> None:
    node = Node(tmp_path)
    shared = tmp_path / "shared"
    shared.mkdir()
    async with node.agent() as volumes:
        await volumes.register(None, register(f"{shared}/"))
        assert volumes.offered()["data"].path == str(shared)
        await volumes.delete(None, delete(plugin_id=""))
        assert volumes.offered() == {}
        with pytest.raises(InvalidRequestError, match="not a directory"):
            await volumes.register(None, register(f"{shared}/none"))
        with pytest.raises(InvalidRequestError, match="not absolute"):
            await volumes.register(None, register("shared"))
    assert shared.is_dir()
    assert await node.state.volumes() == []


async def test_delete_is_idempotent(tmp_path: Path) -> None:
    node = Node(tmp_path)
    async with node.agent() as volumes:
        await volumes.create(None, create())
        reply = await volumes.delete(None, delete())
        assert (reply.volume_name, reply.volume_id) == ("data", VOLUME_ID)
        assert volumes.offered() == {}
        assert not (tmp_path / "volumes" / VOLUME_ID).exists()
        await volumes.delete(None, delete())
        await volumes.delete(None, delete(OTHER_VOLUME_ID, plugin_id="gone"))
        # The name is free again.
        await volumes.create(None, create(OTHER_VOLUME_ID))


async def test_a_volume_without_a_local_record_is_still_removed(tmp_path: Path) -> None:
    node = Node(tmp_path)
    async with node.agent() as volumes:
        await volumes.create(None, create())
    node.state = MemoryState()
    async with node.agent() as volumes:
        assert volumes.offered() == {}
        await volumes.delete(None, delete())
    assert not (tmp_path / "volumes" / VOLUME_ID).exists()


@pytest.fixture(autouse=True)
def short_release_wait(monkeypatch):
    monkeypatch.setattr(host_volumes, "RELEASE_WAIT_S", 0.2)


async def test_a_deletion_waits_for_an_allocation_that_is_being_cleaned_up(tmp_path):
    node = Node(tmp_path)
    async with node.agent() as volumes:
        await volumes.create(None, create())
        node.users["data"] = ["alloc-1"]
        asyncio.get_running_loop().call_later(0.05, node.users.clear)
        await volumes.delete(None, delete())
        assert "data" not in volumes.offered()


async def test_a_volume_in_use_is_not_deleted(tmp_path: Path) -> None:
    node = Node(tmp_path)
    async with node.agent() as volumes:
        await volumes.create(None, create())
        node.users["data"] = ["alloc-1"]
        with pytest.raises(VolumeInUseError, match="in use by allocation alloc-1"):
            await volumes.delete(None, delete())
        assert "data" in volumes.offered()


async def test_a_failed_create_leaves_nothing(tmp_path: Path) -> None:
    node = Node(tmp_path)
    async with node.agent() as volumes:
        (tmp_path / "plugins/refuse").touch()
        with pytest.raises(NomadError, match="refused"):
            await volumes.create(None, create(plugin_id="plug"))
        assert volumes.offered() == {}
        assert await node.state.volumes() == []
        (tmp_path / "plugins/refuse").unlink()
        await volumes.create(None, create(plugin_id="plug"))
        assert list(volumes.offered()) == ["data"]


async def test_a_volume_whose_delete_failed_is_not_offered_or_recreated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_volumes, "LOOK_INTERVAL_S", 0.05)
    node = Node(tmp_path)
    async with node.agent() as volumes:
        await volumes.create(None, create(plugin_id="plug"))
        (tmp_path / "plugins/refuse").touch()
        with pytest.raises(NomadError, match="refused"):
            await volumes.delete(None, delete(plugin_id="plug"))
        assert volumes.offered() == {}
        (tmp_path / "plugins/refuse").unlink()
        seen = node.changes
        async with asyncio.timeout(30):
            while node.changes < seen + 3:
                await asyncio.sleep(0.02)
    async with node.agent() as volumes:
        assert volumes.offered() == {}
        assert node.calls() == ["create", "delete"]
        await volumes.delete(None, delete(plugin_id="plug"))
        assert not (tmp_path / "volumes/data").exists()


async def test_create_is_rolled_back_if_the_record_cannot_be_saved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(tmp_path)

    async def full(_volume: object) -> None:
        raise OSError(28, "No space left on device")

    async with node.agent() as volumes:
        monkeypatch.setattr(node.state, "put_volume", full)
        with pytest.raises(NomadError, match="No space left"):
            await volumes.create(None, create(plugin_id="plug"))
        assert node.calls() == ["create", "delete"]
        assert volumes.offered() == {}


async def test_volumes_and_their_data_survive_a_restart(tmp_path: Path) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    third_id = OTHER_VOLUME_ID.replace("2", "3")
    state = SQLiteState(tmp_path / "client.db")
    node = Node(tmp_path, state)
    async with node.agent() as volumes:
        await volumes.create(None, create(parameters={"mode": "0750"}))
        await volumes.create(None, create(OTHER_VOLUME_ID, "made", plugin_id="plug"))
        await volumes.register(None, register(str(shared), third_id, "shared"))
        offered = volumes.offered()
        assert sorted(offered) == ["data", "made", "shared"]
        Path(offered["data"].path, "rows").write_text("precious")
    await state.close()
    node.state = SQLiteState(tmp_path / "client.db")
    async with node.agent() as volumes:
        assert volumes.offered() == offered
        assert Path(offered["data"].path, "rows").read_text() == "precious"
        # The plugin was called again, because a reboot may have removed a mount.
        assert node.calls() == ["create", "create"]
    await node.state.close()


async def test_a_missing_directory_is_not_offered_until_it_is_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_volumes, "LOOK_INTERVAL_S", 0.05)
    node = Node(tmp_path)
    async with node.agent() as volumes:
        await volumes.create(None, create())
    os.rename(tmp_path / "volumes" / VOLUME_ID, tmp_path / "aside")
    async with node.agent() as volumes:
        assert volumes.offered() == {}
        os.rename(tmp_path / "aside", tmp_path / "volumes" / VOLUME_ID)
        async with asyncio.timeout(30):
            while not volumes.offered():
                await asyncio.sleep(0.02)
        os.rename(tmp_path / "volumes" / VOLUME_ID, tmp_path / "aside")
        async with asyncio.timeout(30):
            while volumes.offered():
                await asyncio.sleep(0.02)


async def test_a_new_plugin_is_found_without_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_volumes, "LOOK_INTERVAL_S", 0.05)
    node = Node(tmp_path)
    async with node.agent() as volumes:
        (tmp_path / "plugins/new").write_text(PLUGIN)
        (tmp_path / "plugins/new").chmod(0o755)
        async with asyncio.timeout(30):
            while "plugins.host_volume.new.version" not in volumes.attributes():
                await asyncio.sleep(0.02)


async def test_a_corrupt_record_affects_only_its_volume(tmp_path: Path) -> None:
    path = tmp_path / "client.db"
    state = SQLiteState(path)
    node = Node(tmp_path, state)
    async with node.agent() as volumes:
        await volumes.create(None, create())
        await volumes.create(None, create(OTHER_VOLUME_ID, "other"))
    await state.close()
    database = sqlite3.connect(path)
    name = f"volume/{VOLUME_ID}"
    (raw,) = database.execute("SELECT value FROM facts WHERE name = ?", (name,)).fetchone()
    damaged = raw.replace(b"data", b"dada")
    assert damaged != raw
    database.execute("UPDATE facts SET value = ? WHERE name = ?", (damaged, name))
    database.commit()
    database.close()
    node.state = SQLiteState(path)
    async with node.agent() as volumes:
        assert list(volumes.offered()) == ["other"]
    await node.state.close()
    assert (tmp_path / "volumes" / VOLUME_ID).is_dir()


async def test_a_hung_plugin_does_not_block_startup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_volumes, "RESTORE_WAIT_S", 0.1)
    node = Node(tmp_path)
    async with node.agent() as volumes:
        await volumes.create(None, create(plugin_id="plug"))
    (tmp_path / "plugins/plug").write_text(
        """#!/bin/sh\ntest "$1" = create && exec sleep 60\necho '{"version": "1.0"}'\n"""
    )
    restarted = HostVolumes(
        node.state,
        volumes_dir=str(tmp_path / "volumes"),
        plugin_dir=str(tmp_path / "plugins"),
        node_pool="default",
        node_id=lambda: "node",
        static={},
        changed=lambda: None,
        users=lambda _name: [],
    )
    await restarted.load()
    async with asyncio.TaskGroup() as group:
        task = group.create_task(restarted.run())
        async with asyncio.timeout(30):
            await restarted.until_restored()
        assert restarted.offered() == {}
        task.cancel()


CHURN = """
import asyncio, sys
from pathlib import Path
from nomadpy.agent.state.local_state import SQLiteState
from tests.agent.volumes.test_host_volumes import Node, create, delete

async def main():
    folder = Path(sys.argv[1])
    node = Node(folder, SQLiteState(folder / "client.db"))
    async with node.agent() as volumes:
        number = int(sys.argv[2])
        while True:
            number += 1
            volume_id, name = f"{number:08d}-0000-4000-8000-000000000000", f"v{number}"
            print("begin", name, flush=True)
            await volumes.create(None, create(volume_id, name))
            print("made", name, flush=True)
            if number % 2:
                await volumes.delete(None, delete(volume_id, name))
                print("deleted", name, flush=True)

asyncio.run(main())
"""


async def test_acknowledged_operations_survive_agent_crashes(tmp_path: Path) -> None:
    output_lines: list[str] = []
    for round_ in range(6):
        agent = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", CHURN, str(tmp_path)),
            str(1000 * round_),
            stdout=asyncio.subprocess.PIPE,
        )
        assert agent.stdout is not None
        async with asyncio.timeout(60):
            output_lines += [(await agent.stdout.readline()).decode() for _ in range(9 + round_)]
        agent.kill()
        output_lines += (await agent.stdout.read()).decode().splitlines()
        await agent.wait()
    words = [line.split() for line in output_lines if line.strip()]
    started, created, deleted = (
        {name for word, name in words if word == stage} for stage in ("begin", "made", "deleted")
    )
    # A volume whose deletion may have started can be in either state.
    indeterminate = {name for name in created if int(name[1:]) % 2} - deleted
    assert len(created) > 12
    state = SQLiteState(tmp_path / "client.db")
    async with Node(tmp_path, state).agent() as volumes:
        offered = volumes.offered()
        assert created - deleted - indeterminate <= set(offered) <= started - deleted
        assert all(Path(volume.path).is_dir() for volume in offered.values())
        for record in await state.volumes():
            await volumes.delete(None, delete(record.id, record.name))
        assert volumes.offered() == {}
    await state.close()
    # Each crash leaves at most one directory from an unacknowledged create.
    leftovers = [path for path in (tmp_path / "volumes").iterdir() if path.name != ".removed"]
    assert len(leftovers) <= 6


async def change_copy(volumes, action, target=VOLUME_ID, reason="replaced", time=10):
    request = VolumeCopyRequest(node_id="node", id=target, action=action, reason=reason, time=time)
    await volumes._change_copy(None, request)


def copies(volumes):
    return copies_on(ReportedNode(attributes=volumes.attributes()))


async def create_with_data(volumes, **kwargs):
    path = Path((await volumes.create(None, create(**kwargs))).host_path)
    (path / "ledger").write_text("last write")
    return path


@pytest.mark.parametrize("reconciled", [True, False])
async def test_a_volume_that_moves_back_never_reuses_or_deletes_its_old_copy(tmp_path, reconciled):
    node = Node(tmp_path)
    async with node.agent() as volumes:
        path = await create_with_data(volumes)
        if reconciled:
            await change_copy(volumes, "set-aside")
        await volumes.delete(None, replace(delete(), arrival_time=15))  # A canceled move.
        await volumes.create(None, create(arrival_time=20))
        await change_copy(volumes, "set-aside")  # A delayed request.
        assert (os.listdir(path), list(volumes.offered())) == ([], ["data"])
        await volumes.delete(None, delete())
    async with node.agent() as volumes:
        (copy,) = copies(volumes)
        assert (os.listdir(copy.host_path), volumes.offered()) == (["ledger"], {})
        await volumes.register(None, register(copy.host_path, OTHER_VOLUME_ID, "salvage"))
        with pytest.raises(VolumeInUseError, match="salvage"):
            await change_copy(volumes, "delete", copy.id)
        await volumes.delete(None, delete(OTHER_VOLUME_ID, "salvage", ""))
        await change_copy(volumes, "delete", copy.id)
        assert (copies(volumes), os.listdir(path.parent)) == ([], [".removed"])


async def test_a_copy_survives_a_failure_in_the_middle_of_its_rename(tmp_path, monkeypatch):
    async def fail(_):
        raise OSError("disk failure")

    node = Node(tmp_path)
    async with node.agent() as volumes:
        await create_with_data(volumes)
        monkeypatch.setattr(node.state, "delete_volume", fail)
        with pytest.raises(NomadError, match="disk failure"):
            await change_copy(volumes, "set-aside")
    monkeypatch.undo()
    async with node.agent() as volumes:
        (copy,) = copies(volumes)
        assert (os.listdir(copy.host_path), len(await node.state.volumes())) == (["ledger"], 1)


async def test_an_unregistered_copy_can_be_reinstated_in_place(tmp_path):
    async with Node(tmp_path).agent() as volumes:
        path = await create_with_data(volumes)
        await change_copy(volumes, "set-aside", reason="unregistered")
        await volumes.delete(None, delete())
        assert volumes.offered() == {}
        await change_copy(volumes, "reinstate", copies(volumes)[0].id)
        assert (volumes.offered()["data"].path, os.listdir(path)) == (str(path), ["ledger"])


async def test_a_plugin_that_stores_volumes_by_name_cannot_reuse_a_copy(tmp_path):
    async with Node(tmp_path).agent() as volumes:
        await create_with_data(volumes, plugin_id="plug")
        await change_copy(volumes, "set-aside", reason="unregistered")
        with pytest.raises(VolumeNameTakenError, match="volume copy list"):
            await volumes.create(None, create(OTHER_VOLUME_ID, plugin_id="plug"))


async def test_namespaces_with_the_same_volume_name_keep_their_own(tmp_path: Path) -> None:
    node = Node(tmp_path)
    async with node.agent() as volumes:
        await volumes.create(None, create("1", namespace="a", plugin_id="plug"))
        for unsafe in ({}, {"may_share_name": True, "plugin_id": "plug"}):
            with pytest.raises(VolumeNameTakenError):
                await volumes.create(None, create("2", namespace="b", **unsafe))
        await volumes.create(None, create("2", namespace="b", may_share_name=True))
        await volumes.create(None, create("3", "a/data", namespace="c"))
    async with node.agent() as volumes:
        names = [("a", "data"), ("b", "data"), ("c", "a/data"), ("c", "data"), ("b", "b/data")]
        found = [find_volume(volumes.offered(), *name) for name in names]
        assert [volume and volume.id for volume in found] == ["1", "2", "3", None, None]
        node.users["data"] = ["alloc@a"]
        await volumes.delete(None, delete("2"))
        assert find_volume(volumes.offered(), "a", "data").id == "1"
        with pytest.raises(VolumeInUseError):
            await volumes.delete(None, delete("1"))


async def _deleted_with_successor(volumes, time_ns, namespace="default"):
    """Return the directories of a deleted volume with one file, and of a new one with its name."""
    request = calls.ClientHostVolumeCreateRequest(
        id=VOLUME_ID, name="data", node_id="", plugin_id="mkdir", namespace="default"
    )
    old = Path((await volumes.create(None, request)).host_path)
    (old / "row").touch()
    await volumes._change_copy(
        None,
        VolumeCopyRequest(
            node_id="", id=VOLUME_ID, action="set-aside", reason="deleted", time=time_ns
        ),
    )
    new = await volumes.create(None, replace(request, id=OTHER_VOLUME_ID, namespace=namespace))
    return old, Path(new.host_path)


@pytest.mark.parametrize("obstacle", ["another namespace", "a recreated namespace", "new data"])
async def test_deleted_data_goes_only_into_its_owners_empty_volume(tmp_path, obstacle):
    async with Node(tmp_path).agent() as volumes:
        namespace = "other" if obstacle == "another namespace" else "default"
        old, new = await _deleted_with_successor(volumes, 5, namespace)
        if obstacle == "new data":
            (new / "newer").touch()
        since_ns = 6 if obstacle == "a recreated namespace" else 0
        request = VolumeCopyRequest(
            node_id="", id=OTHER_VOLUME_ID, action="undelete", deleted_id=VOLUME_ID, time=since_ns
        )
        for _ in range(2):
            with pytest.raises(NomadError, match=r"no longer has|not empty"):
                await volumes._change_copy(None, request)
    assert ((old / "row").exists(), (new / "row").exists()) == (True, False)


@pytest.mark.parametrize(
    ("hours", "free", "is_kept"), [(23, 50, True), (25, 50, False), (2, 1, False), (0, 1, True)]
)
async def test_deleted_data_is_erased_after_a_day_or_on_a_full_disk(
    tmp_path, monkeypatch, hours, free, is_kept
):
    node = Node(tmp_path)
    async with node.agent() as volumes:
        old, new = await _deleted_with_successor(volumes, time.time_ns() - hours * 3600 * 10**9)
    async with node.agent() as volumes:
        monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=100, free=free))
        await volumes._expire_copies()
    assert (old.exists(), new.exists()) == (is_kept, True)
