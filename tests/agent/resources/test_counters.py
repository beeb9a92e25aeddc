"""Cgroup counters, on files in the formats of the kernel's cgroup v1 and v2 documentation."""

import pytest

from nomadpy.agent.resources.counters import (
    CgroupCounters,
    Reading,
    kernel_memory_bytes,
    page_cache_bytes,
    throttling,
)

MIB = 1 << 20
# 10 MiB of heap, 3 MiB in tmpfs, 2 MiB in swap, 500 MiB of cached files and 90 MiB of dentries.
V2_MEMORY = {
    "memory.stat": f"anon {10 * MIB}\nfile {503 * MIB}\nkernel {90 * MIB}\nshmem {3 * MIB}\n"
    f"file_mapped {MIB}\ninactive_file {100 * MIB}\nactive_file {400 * MIB}\n"
    f"slab_reclaimable {90 * MIB}\n",
    "memory.current": f"{603 * MIB}\n",
    "memory.swap.current": f"{2 * MIB}\n",
}
V2_CPU = {
    "cgroup.controllers": "",
    "cpu.stat": "usage_usec 1500000\nuser_usec 1000000\nsystem_usec 500000\n",
}
# The task runs in a child cgroup, so only the totals include it.
V1_MEMORY = {
    "memory.stat": f"cache 0\nrss 0\nshmem 0\nswap 0\ntotal_cache {503 * MIB}\n"
    f"total_rss {10 * MIB}\ntotal_shmem {3 * MIB}\ntotal_swap {2 * MIB}\n",
    "memory.usage_in_bytes": f"{603 * MIB}\n",
}
V1_CPU = {"cpu.stat": "nr_periods 0\nnr_throttled 0\nthrottled_time 0\n"}
V1_CPUACCT = {"cpuacct.usage": "1500000000\n"}
EMPTY_V2 = {**V2_CPU, "cpu.stat": "usage_usec 0\nuser_usec 0\nsystem_usec 0\n"}


def cgroups(root, *contents):
    for number, files in enumerate(contents):
        (root / str(number)).mkdir(exist_ok=True)
        for name, text in files.items():
            (root / str(number) / name).write_text(text)
    return [str(root / str(number)) for number in range(len(contents))]


@pytest.mark.parametrize(
    "layout",
    [
        pytest.param([V2_CPU | V2_MEMORY], id="v2"),
        pytest.param([V1_CPU | V1_CPUACCT, V1_MEMORY], id="v1"),
        pytest.param([V1_CPU, V2_CPU, V1_MEMORY], id="hybrid"),
        pytest.param([EMPTY_V2, V1_CPUACCT, V1_MEMORY], id="hybrid with an unused v2 cgroup"),
    ],
)
def test_every_cgroup_layout_reports_the_same_usage_without_caches(tmp_path, layout):
    directories = cgroups(tmp_path, *layout)
    assert CgroupCounters.find(directories).read() == Reading(1_500_000_000, 15 * MIB)
    assert page_cache_bytes(directories) == 503 * MIB


def test_swap_accounting_is_optional(tmp_path):
    directories = cgroups(tmp_path, V2_CPU | {"memory.stat": V2_MEMORY["memory.stat"]})
    assert CgroupCounters.find(directories).read().memory_bytes == 13 * MIB


@pytest.mark.parametrize("layout", [[], [V2_CPU], [V1_CPU, V1_MEMORY]])
def test_cgroups_that_lack_a_controller_are_not_used(tmp_path, layout):
    assert CgroupCounters.find(cgroups(tmp_path, *layout)) is None


def test_memory_is_read_again_after_the_task_has_run(tmp_path):
    counters = CgroupCounters.find(cgroups(tmp_path, V1_CPUACCT | V1_MEMORY))
    counters.read()
    cgroups(tmp_path, {"cpuacct.usage": "1500000001\n", "memory.stat": f"total_rss {MIB}\n"})
    assert counters.read() == Reading(1_500_000_001, MIB)


def test_a_removed_cgroup_has_no_reading(tmp_path):
    counters = CgroupCounters.find(cgroups(tmp_path, V1_CPUACCT | V1_MEMORY))
    (tmp_path / "0" / "cpuacct.usage").unlink()
    assert counters.read() is None


def test_throttled_time_is_in_nanoseconds_on_both_cgroup_versions(tmp_path) -> None:
    for line in ("throttled_time 7000", "throttled_usec 7"):
        (tmp_path / "cpu.stat").write_text(f"nr_periods 9\nnr_throttled 2\n{line}\n")
        assert throttling([str(tmp_path / "memory"), str(tmp_path)]) == (2, 7000)


def test_kernel_memory_is_reported_only_where_it_is_measured(tmp_path) -> None:
    assert kernel_memory_bytes([str(tmp_path)]) is None
    (tmp_path / "memory.kmem.usage_in_bytes").write_text("143360\n")
    (tmp_path / "memory.kmem.max_usage_in_bytes").write_text("704512\n")
    assert kernel_memory_bytes([str(tmp_path)]) == (143360, 704512)
