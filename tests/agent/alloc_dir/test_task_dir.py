"""Task directories on a real disk: layout, modes, secrets, escaping symlinks and removal."""

import os
import stat
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.alloc_dir.task_dir import (
    DirectoryError,
    HostDirectories,
    MemoryDirectories,
    TaskDirectories,
    _inside,
    let_through,
)
from nomadpy.runtime.errors import InvalidRequestError

pytestmark = pytest.mark.real_time

ALLOC = "00000001-0000-4000-8000-000000000000"
OTHER = "00000002-0000-4000-8000-000000000000"


def mode(path: str | Path) -> int:
    return stat.S_IMODE(os.stat(path).st_mode)


async def test_the_layout_and_modes_are_nomads(tmp_path: Path) -> None:
    directories = HostDirectories(tmp_path / "alloc")
    paths = await directories.build(ALLOC, "web", "")
    await directories.build(ALLOC, "web", "")
    root = Path(directories.root(ALLOC))
    assert sorted(p.name for p in root.iterdir()) == ["alloc", "web"]
    assert sorted(p.name for p in (root / "alloc").iterdir()) == ["data", "logs", "tmp"]
    assert sorted(p.name for p in (root / "web").iterdir()) == ["local", "secrets", "tmp"]
    assert mode(root / "alloc") == mode(root / "web") == 0o777
    assert mode(paths.secrets) == 0o700
    assert await directories.known() == [ALLOC]
    await directories.remove(ALLOC)
    await directories.remove(ALLOC)
    assert not root.exists()


@pytest.mark.needs_root
@pytest.mark.failif(os.geteuid() != 0, reason="mounting needs root")
async def test_secrets_are_in_memory_where_the_agent_may_mount(tmp_path: Path) -> None:
    directories = HostDirectories(tmp_path)
    paths = await directories.build(ALLOC, "web", "")
    await directories.write(ALLOC, "web", "secrets/t", b"x", mode=0o600, user="")
    await directories.remove(ALLOC)
    assert not os.path.exists(paths.secrets)
    assert f" {paths.secrets} " not in Path("/proc/self/mountinfo").read_text()


async def test_files_round_trip_with_their_mode(tmp_path: Path) -> None:
    for directories in (HostDirectories(tmp_path), MemoryDirectories()):
        assert isinstance(directories, HostDirectories | MemoryDirectories)
        await put(directories, "secrets/task-key.pem", b"one")
        await put(directories, "secrets/task-key.pem", b"two")
        assert await directories.read(ALLOC, "web", "secrets/task-key.pem") == b"two"
        assert await directories.read(ALLOC, "web", "secrets/none") is None
        for name in ("", "../x", "local/../../x", "a\0b"):
            with pytest.raises(InvalidRequestError):
                await put(directories, name, b"x")
        await directories.remove(ALLOC)


async def put(directories: TaskDirectories, name: str, data: bytes) -> None:
    await directories.build(ALLOC, "web", "")
    await directories.write(ALLOC, "web", name, data, mode=0o600, user="")
    if isinstance(directories, HostDirectories):
        assert mode(f"{directories.paths(ALLOC, 'web').task}/{name}") == 0o600


async def test_a_tasks_symlink_cannot_redirect_writes(tmp_path: Path) -> None:
    directories = HostDirectories(tmp_path / "alloc", mount_secrets=False)
    paths = await directories.build(ALLOC, "web", "")
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "f").write_bytes(b"precious")
    os.symlink(outside, f"{paths.local}/away")
    with pytest.raises(DirectoryError):
        await directories.write(ALLOC, "web", "local/away/f", b"x", mode=0o644, user="")
    assert await directories.read(ALLOC, "web", "local/away/f") is None
    # A symlink at the destination is replaced, not followed.
    os.symlink(outside / "f", f"{paths.local}/f")
    assert await directories.read(ALLOC, "web", "local/f") is None
    await directories.write(ALLOC, "web", "local/f", b"x", mode=0o644, user="")
    os.rmdir(paths.secrets)
    os.symlink(outside, paths.secrets)
    with pytest.raises(DirectoryError):
        await directories.build(ALLOC, "web", "")
    await directories.remove(ALLOC)
    assert (outside / "f").read_bytes() == b"precious"


async def test_read_only_task_files_are_removed(tmp_path: Path) -> None:
    directories = HostDirectories(tmp_path, mount_secrets=False)
    paths = await directories.build(ALLOC, "web", "")
    os.makedirs(f"{paths.local}/a/b")
    Path(f"{paths.local}/a/b/f").write_text("x")
    os.chmod(f"{paths.local}/a/b", 0o500)
    os.chmod(f"{paths.local}/a", 0o500)
    await directories.remove(ALLOC)
    assert await directories.known() == []


async def test_sticky_data_moves_to_the_next_allocation(tmp_path: Path) -> None:
    directories = HostDirectories(tmp_path, mount_secrets=False)
    old = await directories.build(ALLOC, "web", "")
    Path(f"{old.alloc}/data/db").write_text("rows")
    Path(f"{old.local}/cache").write_text("warm")
    new = await directories.build(OTHER, "web", "")
    await directories.adopt(OTHER, ALLOC, ["web"])
    assert Path(f"{new.alloc}/data/db").read_text() == "rows"
    assert Path(f"{new.local}/cache").read_text() == "warm"
    await directories.adopt(OTHER, "00000003-0000-4000-8000-000000000000", ["web"])


@given(name=st.text(alphabet="ab./\0", max_size=12))
def test_no_path_escapes_the_task_directory(name: str) -> None:
    try:
        clean = _inside(name)
    except InvalidRequestError:
        return
    top = "/top"
    assert os.path.normpath(f"{top}/{clean}").startswith(f"{top}/")


def test_other_users_can_traverse_but_not_list_the_directory(tmp_path: Path) -> None:
    home = tmp_path / "data"
    (home / "alloc").mkdir(parents=True)
    home.chmod(0o700)
    let_through(home, tmp_path / "elsewhere")
    assert home.stat().st_mode & 0o777 == 0o700
    let_through(home, home / "alloc")
    assert home.stat().st_mode & 0o777 == 0o711
    home.chmod(0o755)
    let_through(home, home / "alloc")
    assert home.stat().st_mode & 0o777 == 0o755


async def test_template_directories_are_accessible_to_any_container_user(tmp_path: Path) -> None:
    directories = HostDirectories(tmp_path / "alloc", mount_secrets=False)
    paths = await directories.build(ALLOC, "web", "")
    await directories.write(ALLOC, "web", "local/conf/x", b"x", mode=0o644, user="")
    assert mode(f"{paths.local}/conf") == 0o755


async def test_directories_of_any_depth_are_removed(tmp_path: Path) -> None:
    directories = HostDirectories(tmp_path / "alloc", mount_secrets=False)
    paths = await directories.build(ALLOC, "web", "")
    for depth in range(1, 1100):
        os.mkdir(paths.local + "/d" * depth)
    await directories.remove(ALLOC)
    assert await directories.known() == []
