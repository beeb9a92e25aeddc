"""Host volume plugins, with real directories and with scripts that succeed, fail, hang or flood their output."""

import asyncio
import os
import stat
import time
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes import host_volume_plugins, preview_disks
from nomadpy.agent.volumes.host_volume_plugins import (
    ExternalPlugin,
    MkdirParameters,
    MkdirPlugin,
    VolumePluginError,
    execute,
    find_plugins,
    leftovers,
    remove_leftovers,
)
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.agent.plain_tasks import is_alive

pytestmark = pytest.mark.real_time

ID = "11111111-2222-4333-8444-555555555555"

WORKING_PLUGIN = """
case "$1" in
  fingerprint) echo '{"version": "0.1.2"}' ;;
  create) mkdir -p "$DHV_VOLUMES_DIR/$DHV_VOLUME_ID"; env | grep ^DHV_ | sort > "$DHV_PLUGIN_DIR/seen"
          echo making >&2; printf '{"path": "%s", "bytes": 4096}' "$DHV_VOLUMES_DIR/$DHV_VOLUME_ID" ;;
  delete) env | grep ^DHV_ | sort > "$DHV_PLUGIN_DIR/seen"; rm -rf "$DHV_CREATED_PATH" ;;
esac
"""


def volume(**kwargs: object) -> VolumeRecord:
    fields: dict[str, object] = {"id": ID, "name": "data", "plugin_id": "mkdir"}
    return VolumeRecord(**{**fields, **kwargs})  # type: ignore[arg-type]


def script(directory: Path, text: str, name: str = "plug") -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / name
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


def external(tmp_path: Path, text: str) -> ExternalPlugin:
    (tmp_path / "volumes").mkdir(exist_ok=True)
    path = script(tmp_path / "plugins", text)
    return ExternalPlugin(path, tmp_path / "volumes", "pool", "1")


# -- mkdir --------------------------------------------------------------------------------------------------


async def test_mkdir_creates_a_private_directory(tmp_path: Path) -> None:
    created = await MkdirPlugin(tmp_path).create(volume(), "n", is_new=True)
    assert created.path == f"{tmp_path}/{ID}"
    assert created.capacity_bytes == 0
    assert stat.S_IMODE(os.stat(created.path).st_mode) == 0o700


@pytest.mark.parametrize(("text", "mode"), [("0755", 0o755), ("2770", 0o2770), ("0o1777", 0o1777)])
async def test_mode_and_owner_follow_the_parameters_despite_the_umask(
    tmp_path: Path, text: str, mode: int
) -> None:
    old = os.umask(0o077)
    try:
        requested = volume(parameters={"mode": text, "uid": "12345", "gid": "23456"})
        created = await MkdirPlugin(tmp_path).create(requested, "n", is_new=True)
    finally:
        os.umask(old)
    status = os.stat(created.path)
    assert stat.S_IMODE(status.st_mode) == mode
    assert (status.st_uid, status.st_gid) == (12345, 23456)


async def test_a_repeated_create_keeps_the_data_and_updates_the_mode(tmp_path: Path) -> None:
    plugin = MkdirPlugin(tmp_path)
    created = await plugin.create(volume(), "n", is_new=True)
    Path(created.path, "rows").write_text("precious")
    updated = await plugin.create(volume(parameters={"mode": "0750"}), "n", is_new=True)
    assert updated == created
    assert Path(created.path, "rows").read_text() == "precious"
    assert stat.S_IMODE(os.stat(created.path).st_mode) == 0o750


async def test_a_restart_does_not_recreate_a_lost_volume(tmp_path: Path) -> None:
    with pytest.raises(VolumePluginError, match="No such file"):
        await MkdirPlugin(tmp_path).create(volume(), "n", is_new=False)
    assert list(tmp_path.iterdir()) == []


async def test_mkdir_does_not_follow_a_link_in_its_place(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir(mode=0o755)
    home = tmp_path / "volumes"
    home.mkdir()
    (home / ID).symlink_to(outside)
    with pytest.raises(VolumePluginError):
        await MkdirPlugin(home).create(volume(parameters={"mode": "0777"}), "n", is_new=True)
    assert stat.S_IMODE(outside.stat().st_mode) == 0o755


async def test_delete_is_recursive_and_idempotent(tmp_path: Path) -> None:
    plugin = MkdirPlugin(tmp_path)
    created = await plugin.create(volume(), "n", is_new=True)
    Path(created.path, "a/b").mkdir(parents=True)
    other = tmp_path / "other"
    other.mkdir()
    (Path(created.path) / "link").symlink_to(other)
    await plugin.delete(volume(), "n")
    await plugin.delete(volume(), "n")
    assert not Path(created.path).exists()
    assert other.is_dir()


async def test_an_interrupted_delete_is_cleaned_up(tmp_path: Path) -> None:
    plugin = MkdirPlugin(tmp_path)
    await plugin.create(volume(), "n", is_new=True)
    (tmp_path / ".removed").mkdir()
    os.rename(tmp_path / ID, tmp_path / ".removed" / ID)
    assert leftovers(tmp_path) == [tmp_path / ".removed" / ID]
    remove_leftovers(leftovers(tmp_path))
    assert leftovers(tmp_path) == []


@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        ({"mode": "rwx"}, "octal"),
        ({"mode": "0888"}, "octal"),
        ({"mode": "17777"}, "octal"),
        ({"uid": "root"}, "uid"),
        ({"gid": "-1"}, "gid"),
        ({"uid": "4294967295"}, "uid"),
        ({"owner": "1"}, "owner"),
    ],
)
def test_parameters_that_mkdir_cannot_use_are_rejected(
    parameters: dict[str, str], message: str
) -> None:
    with pytest.raises(InvalidRequestError, match=message):
        MkdirParameters.parse(parameters)


@given(st.dictionaries(st.sampled_from(["mode", "uid", "gid"]), st.text(max_size=8)))
def test_accepted_parameters_are_in_range(parameters: dict[str, str]) -> None:
    try:
        parsed = MkdirParameters.parse(parameters)
    except InvalidRequestError:
        return
    assert 0 <= parsed.mode <= 0o7777
    assert all(
        owner_id is None or 0 <= owner_id < 2**32 - 1 for owner_id in (parsed.uid, parsed.gid)
    )


# -- executables --------------------------------------------------------------------------------------------


async def test_a_plugin_gets_all_parameters_and_its_response_is_used(tmp_path: Path) -> None:
    plugin = external(tmp_path, WORKING_PLUGIN)
    requested = volume(
        namespace="prod", capacity_min_bytes=5, capacity_max_bytes=10, parameters={"key": "val"}
    )
    created = await plugin.create(requested, "node-1", is_new=True)
    assert created.path == f"{tmp_path}/volumes/{ID}"
    assert created.capacity_bytes == 4096
    seen = (tmp_path / "plugins/seen").read_text().splitlines()
    assert seen == [
        "DHV_CAPACITY_MAX_BYTES=10",
        "DHV_CAPACITY_MIN_BYTES=5",
        "DHV_NAMESPACE=prod",
        "DHV_NODE_ID=node-1",
        "DHV_NODE_POOL=pool",
        "DHV_OPERATION=create",
        'DHV_PARAMETERS={"key":"val"}',
        f"DHV_PLUGIN_DIR={tmp_path}/plugins",
        f"DHV_VOLUMES_DIR={tmp_path}/volumes",
        f"DHV_VOLUME_ID={ID}",
        "DHV_VOLUME_NAME=data",
    ]
    await plugin.delete(msgspec.structs.replace(requested, path=created.path), "node-1")
    seen = (tmp_path / "plugins/seen").read_text().splitlines()
    assert f"DHV_CREATED_PATH={created.path}" in seen
    assert "DHV_CAPACITY_MIN_BYTES=5" not in seen
    assert not Path(created.path).exists()


async def test_a_plugin_does_not_get_the_agents_secrets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOMAD_TOKEN", "abc")
    out = await execute(script(tmp_path, "env"), "fingerprint", {}, 10)
    assert b"NOMAD_TOKEN" not in out
    assert b"PATH=" in out


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("echo no disk left >&2; exit 3", "code 3: no disk left"),
        ("""echo '{"error": "quota is used up"}'; echo noise >&2; exit 1""", "quota is used up"),
        ("echo this is no json", "returned invalid output"),
        ("printf '\\377\\376'", "returned invalid output"),
        ("""echo '{"bytes": 5}'""", "returned invalid output"),
        ("""echo '{"path": "relative", "bytes": 5}'""", "not a directory"),
        ("""echo '{"path": "/does/not/exist", "bytes": 5}'""", "not a directory"),
        ("""echo '{"path": "/", "bytes": -1}'""", "-1 bytes"),
        ("exec cat /dev/zero", "wrote more than"),
        ("exec cat /dev/zero >&2", "wrote more than"),
        ("true", "returned invalid output"),
    ],
)
async def test_a_plugin_failure_includes_its_message(
    tmp_path: Path, text: str, message: str
) -> None:
    with pytest.raises(VolumePluginError, match=message):
        await external(tmp_path, text).create(volume(), "n", is_new=True)


async def test_a_plugin_that_hangs_is_killed_with_all_its_children(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_volume_plugins, "WORK_TIMEOUT_S", 0.5)
    plugin = external(tmp_path, f"sleep 600 & echo $! > {tmp_path}/child; wait")
    started_at = time.monotonic()
    with pytest.raises(VolumePluginError, match=r"timed out after 0\.5 seconds"):
        await plugin.create(volume(), "n", is_new=True)
    assert time.monotonic() - started_at < 20
    child = int((tmp_path / "child").read_text())
    async with asyncio.timeout(20):
        while is_alive(child):
            await asyncio.sleep(0.02)


async def test_cancellation_kills_the_plugin(tmp_path: Path) -> None:
    plugin = external(tmp_path, f"echo $$ > {tmp_path}/pid; exec sleep 600")
    async with asyncio.TaskGroup() as group:
        work = group.create_task(plugin.create(volume(), "n", is_new=True))
        async with asyncio.timeout(20):
            while not (tmp_path / "pid").exists() or not (tmp_path / "pid").read_text():
                await asyncio.sleep(0.02)
        work.cancel()
    assert work.cancelled()
    assert not is_alive(int((tmp_path / "pid").read_text()))


async def test_plugins_are_the_executables_that_answer_with_a_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_volume_plugins, "FINGERPRINT_TIMEOUT_S", 2.0)
    directory = tmp_path / "plugins"
    script(directory, WORKING_PLUGIN, "good")
    script(directory, """echo '{"version": "no"}'""", "odd-version")
    script(directory, "exit 1", "broken")
    script(directory, "exec sleep 60", "slow")
    script(directory, WORKING_PLUGIN, "mkdir")
    script(directory, WORKING_PLUGIN, ".hidden")
    (directory / "notes.txt").write_text("not executable")
    (directory / "directory").mkdir()
    discovered = await find_plugins(tmp_path / "volumes", directory, "default")
    assert {name: plugin.version for name, plugin in discovered.items()} == {
        "mkdir": "0.0.1",
        **({"preview-disk": "0.0.1"} if preview_disks.is_supported() else {}),
        "good": "0.1.2",
    }
    assert isinstance(discovered["mkdir"], MkdirPlugin)


@pytest.mark.parametrize("has_loop_devices", [True, False])
async def test_the_built_in_plugins_that_work_on_the_host_need_no_plugin_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_loop_devices: bool
) -> None:
    monkeypatch.setattr(preview_disks, "is_supported", lambda: has_loop_devices)
    expected = ["mkdir", "preview-disk"] if has_loop_devices else ["mkdir"]
    assert list(await find_plugins(tmp_path, tmp_path / "none", "default")) == expected
