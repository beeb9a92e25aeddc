"""Process metrics: CPU time, memory and open files."""

import resource

import psutil

from nomadpy.runtime.metrics import Registry


def process_gauges(registry: Registry) -> None:
    """Set the gauges; a collector for Registry.collect_with, cheap enough for every rendering."""
    process = psutil.Process()
    with process.oneshot():
        memory = process.memory_info()
        times = process.cpu_times()
        open_files = process.num_fds()
        registry.gauge("nomad.runtime.sys_bytes", memory.rss)
        # Allocated memory only. The rest is code and mapped files.
        registry.gauge("nomad.runtime.alloc_bytes", memory.rss - getattr(memory, "shared", 0))
        registry.gauge("nomad.process.resident_bytes", memory.rss)
        registry.gauge("nomad.process.virtual_bytes", memory.vms)
        registry.gauge("nomad.process.cpu_user_seconds", times.user)
        registry.gauge("nomad.process.cpu_system_seconds", times.system)
        registry.gauge("nomad.process.threads", process.num_threads())
        registry.gauge("nomad.process.open_files", open_files)
        # The names that all Prometheus client libraries use.
        registry.gauge("process_resident_memory_bytes", memory.rss)
        registry.gauge("process_virtual_memory_bytes", memory.vms)
        registry.total("process_cpu_seconds_total", times.user + times.system)
        registry.gauge("process_open_fds", open_files)
        registry.gauge("process_max_fds", resource.getrlimit(resource.RLIMIT_NOFILE)[0])
        registry.gauge("process_start_time_seconds", process.create_time())
