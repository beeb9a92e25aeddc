"""The usage samplers, on this host and the test's own processes."""

import os
import subprocess
import sys
from unittest.mock import AsyncMock, Mock

import psutil
import pytest

from nomadpy.agent.endpoints import Endpoints
from nomadpy.agent.resources.stats import HostSampler, ProcessSampler, total
from nomadpy.models.nodes.stats import CpuStats, MemoryStats, ResourceUsage
from nomadpy.runtime.clock import SystemClock


class SteppingClock(SystemClock):
    """A clock that advances two seconds per reading."""

    def __init__(self) -> None:
        self.at = 0.0

    def monotonic(self) -> float:
        self.at += 2
        return self.at


def test_host_usage_is_plausible() -> None:
    sampler = HostSampler(SystemClock(), alloc_dir="/", core_mhz=1000)
    sum(n * n for n in range(2_000_000))
    stats = sampler.sample()
    assert stats.memory is not None
    assert 0 < stats.memory.available <= stats.memory.total
    assert stats.cpu is not None
    assert len(stats.cpu) == os.cpu_count()
    assert all(0 <= cpu.total_percent <= 100 for cpu in stats.cpu)
    assert stats.cpu_ticks_consumed > 0
    assert stats.alloc_dir_stats is not None
    assert stats.alloc_dir_stats.size > stats.alloc_dir_stats.used > 0
    assert stats.uptime > 0


def test_a_missing_directory_is_skipped() -> None:
    stats = HostSampler(SystemClock(), alloc_dir="/nonexistent", core_mhz=1000).sample()
    assert stats.alloc_dir_stats is None


def test_live_processes_are_measured_and_exited_ones_skipped() -> None:
    with subprocess.Popen(["sleep", "60"]) as child:
        usage = ProcessSampler(SteppingClock(), core_mhz=1000).sample(
            [child.pid, 1 << 22, os.getpid()]
        )
        child.kill()
    assert usage.pids is not None
    assert set(usage.pids) == {str(child.pid), str(os.getpid())}
    combined = usage.resource_usage
    assert combined is not None
    assert combined.memory_stats is not None
    assert combined.memory_stats.rss > 10_000_000
    assert combined.cpu_stats is not None
    assert combined.cpu_stats.total_ticks == pytest.approx(combined.cpu_stats.percent * 10)


def test_an_empty_sum_is_zero() -> None:
    assert total([]) == ResourceUsage(
        memory_stats=MemoryStats(measured=["RSS", "Swap"]),
        cpu_stats=CpuStats(measured=["System Mode", "User Mode", "Percent"]),
    )


def percent(sampler: ProcessSampler, *pids: int) -> float:
    return sampler.sample(pids).resource_usage.cpu_stats.percent


@pytest.mark.parametrize("seen", [False, True])
def test_an_exited_process_cpu_time_counts_once(seen: bool) -> None:
    work = "import os, time\nwhile time.process_time() < 0.4: pass\nprint(os.getpid())\ninput()"
    script = ["sh", "-c", 'read x; "$0" -uc "$1"; echo ended; read x', sys.executable, work]
    sampler = ProcessSampler(SteppingClock(), core_mhz=1000)
    with subprocess.Popen(
        script, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
    ) as shell:
        used = percent(sampler, shell.pid)
        shell.stdin.write(b"\n")
        child = int(shell.stdout.readline())
        if seen:
            used += percent(sampler, shell.pid, child)
        shell.stdin.write(b"\n")
        shell.stdout.readline()
        used += percent(sampler, shell.pid)
    assert 17 < used < 33


def test_a_new_agent_does_not_report_past_cpu_time_as_current_load() -> None:
    assert (
        0
        < percent(ProcessSampler(SystemClock(), core_mhz=1000), os.getpid())
        <= 100 * os.cpu_count()
    )


async def test_mount_points_do_not_name_other_teams_tasks_and_volumes(
    tmp_path, monkeypatch
) -> None:
    paths = [tmp_path / name for name in ("plain", "alloc/1/payroll", "csi/p/staging/layoffs-1")]
    for path in paths:
        path.mkdir(parents=True)
    mounts = [Mock(device="d", fstype="ext4", mountpoint=str(path)) for path in paths]
    monkeypatch.setattr(psutil, "disk_partitions", lambda **_: mounts)
    agent = AsyncMock()
    sampler = HostSampler(SystemClock(), alloc_dir=str(tmp_path / "alloc"), core_mhz=1)
    agent._host_stats.return_value, agent._devices.stats.return_value = sampler.sample(), None
    for management in (True, False):
        agent._resolve_permissions.return_value = Mock(management=management)
        body = (await Endpoints.stats(agent, None, Mock(flags={}))).body
        assert [path.name.encode() in body for path in paths] == [True, False, management]
