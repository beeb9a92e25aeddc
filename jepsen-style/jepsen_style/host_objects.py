"""Find the cgroups, namespaces, interfaces, firewall rules and mounts that client nodes create.

They are read from the host, not from the agents. Each entry is a string that an operator can search for.
"""

import re
import subprocess
from collections.abc import Iterable
from pathlib import Path

import msgspec

from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.faults.task_processes import control_groups, mounts_below

_TIMEOUT_S = 20.0
# CNI plugins name the allocation or its address; rules that all allocations share have neither.
_ONE_ADDRESS = re.compile(r" (\d+\.){3}\d+/32 | [0-9a-f:]+/128 ")


class HostObjects(msgspec.Struct, frozen=True, kw_only=True):
    """The host objects of a set of allocations, by kind."""

    groups: list[str] = []
    namespaces: list[str] = []
    interfaces: list[str] = []
    rules: list[str] = []
    mounts: list[str] = []


def objects_of(allocs: Iterable[str], folders: Iterable[Path], pids: Iterable[int]) -> HostObjects:
    """Return the allocations' host objects. folders: agent data directories. pids: agents whose networks to inspect."""
    ids = sorted(allocs)
    spaces = _networks(pids)
    run_dir = Path(NetworkSettings().run_dir)
    return HostObjects(
        groups=control_groups(ids),
        namespaces=[str(run_dir / alloc_id) for alloc_id in ids if (run_dir / alloc_id).exists()],
        interfaces=sorted(name for pid in spaces for name in interfaces(pid)),
        rules=sorted(rule for pid in spaces for rule in rules(pid, ids)),
        mounts=[point for folder in folders for point in mounts_below(folder)],
    )


def interfaces(pid: int) -> list[str]:
    """Return the host-side interfaces in a process's network namespace, identified by their CNI names."""
    lines = Path(f"/proc/{pid}/net/dev").read_text(encoding="ascii").splitlines()[2:]
    names = (line.partition(":")[0].strip() for line in lines)
    return sorted(name for name in names if name.startswith("veth"))


def rules(pid: int, allocs: Iterable[str]) -> list[str]:
    """Return the per-allocation firewall rules in a process's network namespace. Raises OSError, SubprocessError."""
    command = ["nsenter", f"--net=/proc/{pid}/ns/net", "iptables-save"]
    done = subprocess.run(command, check=True, capture_output=True, text=True, timeout=_TIMEOUT_S)
    ids = tuple(allocs)
    return [
        line
        for line in done.stdout.splitlines()
        if line.startswith("-A ")
        and (_ONE_ADDRESS.search(line) or any(alloc_id in line for alloc_id in ids))
    ]


def _networks(pids: Iterable[int]) -> list[int]:
    """Return one PID per network namespace."""
    pid_by_namespace: dict[int, int] = {}
    for pid in pids:
        pid_by_namespace.setdefault(Path(f"/proc/{pid}/ns/net").stat().st_ino, pid)
    return sorted(pid_by_namespace.values())
