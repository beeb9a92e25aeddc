"""Memory limits on cgroup v2, in files that follow the kernel's manual. tests/e2e/test_resize.py uses the host's cgroups."""

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.isolation.memory_limits import set_limits

MIB = 1024 * 1024


@pytest.fixture
def cgroup(tmp_path):
    """It uses 500 of 512 MiB, of which the kernel can reclaim 400."""
    stat = {
        "anon": 50,
        "shmem": 40,
        "active_file": 200,
        "inactive_file": 180,
        "slab_reclaimable": 20,
    }
    (tmp_path / "memory.stat").write_text("".join(f"{k} {mb * MIB}\n" for k, mb in stat.items()))
    (tmp_path / "memory.current").write_text(f"{500 * MIB}\n")
    (tmp_path / "memory.max").write_text(f"{512 * MIB}\n")
    (tmp_path / "memory.low").write_text(f"{256 * MIB}\n")
    return tmp_path


def limits(cgroup):
    return [(cgroup / name).read_text().strip() for name in ("memory.max", "memory.low")]


def test_a_limit_can_be_raised_removed_and_lowered_into_the_page_cache(cgroup):
    assert set_limits([str(cgroup)], limit_mb=1024, reserved_mb=512)
    assert limits(cgroup) == [str(1024 * MIB), str(512 * MIB)]
    assert set_limits([str(cgroup)], limit_mb=0, reserved_mb=512)
    assert limits(cgroup) == ["max", str(512 * MIB)]
    assert set_limits([str(cgroup)], limit_mb=128, reserved_mb=0)
    assert limits(cgroup) == [str(128 * MIB), "0"]
    assert not set_limits([str(cgroup)], limit_mb=128, reserved_mb=0)


@pytest.mark.parametrize("limit_mb", [64, 104])
def test_nothing_changes_if_the_task_would_not_fit(cgroup, limit_mb):
    before = limits(cgroup)
    with pytest.raises(DriverError, match="it uses 100 MiB"):
        set_limits([str(cgroup)], limit_mb=limit_mb, reserved_mb=0)
    assert limits(cgroup) == before


def test_a_task_without_a_memory_cgroup_cannot_be_resized(tmp_path):
    with pytest.raises(DriverError, match="cannot find its memory cgroup"):
        set_limits([str(tmp_path)], limit_mb=64, reserved_mb=0)
