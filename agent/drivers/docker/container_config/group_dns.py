"""Merge a group's resolv.conf and hosts files into a task's own DNS options.

When a task sets any of these options, Docker generates the whole file, so it has to be given the group's entries too.
"""

from pathlib import Path

import msgspec

from nomadpy.agent.alloc_dir.name_files import HOSTS, RESOLV_CONF
from nomadpy.agent.drivers.base import TaskConfig
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.docker.policy import DockerTaskConfig

_KEYWORDS = {"dns_servers": "nameserver", "dns_search_domains": "search", "dns_options": "options"}


def with_group_names(task: TaskConfig) -> TaskConfig:
    """Return the task with the group's values where its valid config has none. Blocks. Raises OSError."""
    config = decode(task.config, DockerTaskConfig)
    if config.network_mode:
        return task
    merged: dict[str, list[str]] = {}
    if any(getattr(config, option) for option in _KEYWORDS):
        lines = _lines(task, RESOLV_CONF)
        for option, keyword in _KEYWORDS.items():
            inherited = [value for first, *rest in lines if first == keyword for value in rest]
            merged[option] = getattr(config, option) or inherited
    if config.extra_hosts:
        hostname_entries = [
            f"{task.hostname}:{ip}" for ip, *names in _lines(task, HOSTS) if task.hostname in names
        ]
        merged["extra_hosts"] = [*config.extra_hosts, *hostname_entries]
    return msgspec.structs.replace(task, config={**task.config, **merged})


def _lines(task: TaskConfig, task_path: str) -> list[list[str]]:
    texts = [
        Path(mount.host_path).read_text() for mount in task.mounts if mount.task_path == task_path
    ]
    return [words for text in texts for line in text.splitlines() if (words := line.split())]
