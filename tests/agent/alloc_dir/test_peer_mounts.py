"""Staged mounts are removed completely when the data directory is a shared bind mount, as on systemd hosts."""

import subprocess
from pathlib import Path

import pytest

from nomadpy.agent.alloc_dir import mounts
from nomadpy.agent.alloc_dir.mount_stage import MountStage
from nomadpy.agent.alloc_dir.private_paths import PrivatePaths

pytestmark = pytest.mark.real_time


def mount(*arguments):
    subprocess.run(["mount", *arguments], check=True)


def mounts_below(directory):
    return [
        line
        for line in Path("/proc/self/mounts").read_text().split("\n")
        if f"{directory}/" in line
    ]


@pytest.fixture
def host(tmp_path):
    mount("-t", "tmpfs", "--make-shared", "tmpfs", tmp_path)
    for name in ("big disk", "data", "volume/nested"):
        (tmp_path / name).mkdir(parents=True)
    mount("-t", "tmpfs", "tmpfs", tmp_path / "volume/nested")
    (tmp_path / "volume/nested/rows").write_text("data")
    yield tmp_path
    mounts.unmount_binds(str(tmp_path))


@pytest.fixture(params=["big disk", "data"], ids=["bound elsewhere", "bound onto itself"])
def stage(host, request):
    mount("--bind", host / request.param, host / "data")
    return MountStage(str(host / "data/alloc/web"))


def test_release_removes_every_copy_and_keeps_the_volumes_own_mounts(host, stage):
    before = mounts_below(host)
    stage.pin(str(host / "volume"))
    stage.release()
    assert mounts_below(host) == before
    assert (host / "volume/nested/rows").read_text() == "data"


def test_release_removes_copies_that_an_earlier_version_leaked(host, stage):
    before = mounts_below(host)
    stage.pin(str(host / "volume"))
    mounts.unmount_binds(stage.path)
    assert mounts_below(host) != before
    stage.release()
    assert mounts_below(host) == before


def test_an_unpinned_volume_is_not_reachable_through_any_copy(host, stage):
    stage.unpin(stage.pin(str(host / "volume")))
    assert list(host.rglob("rows")) == [host / "volume/nested/rows"]


def test_the_agents_files_are_also_private_at_the_source_of_the_bind_mount(host):
    mount("--bind", host / "big disk", host / "data")
    private = PrivatePaths(secrets=(str(host / "data/server"),)).resolved()
    assert private.below(str(host)) == ["big disk/server", "data/server"]
