"""Enforce `cpu` and `cores` across drivers by writing to the cgroups of all tasks.

Weights only compare between sibling cgroups, so every driver puts its tasks directly below one parent. OCI runtimes
disagree on how to convert shares to cgroup v2 weights, so the agent writes the weight itself.
"""

import asyncio
import os
from collections.abc import Iterable

import msgspec

from nomadpy.agent.drivers.base import TaskConfig
from nomadpy.agent.fingerprint.parts import format_ids, parse_ids
from nomadpy.runtime import logs

log = logs.get(__name__)

_MIN_SHARES, _MAX_SHARES = 2, 262_144
_MAX_WEIGHT = 10_000
# cgroup v2, cgroup v1, and cgroup v1 mounted with `noprefix`.
_EFFECTIVE_CPUS = ("cpuset.cpus.effective", "cpuset.effective_cpus", "effective_cpus")


class _Claim(msgspec.Struct, frozen=True, kw_only=True):
    """cores: reserved by the scheduler. pinned: chosen in the driver's config, which reserves nothing."""

    folders: list[str]
    shares: int
    cores: frozenset[int]
    pinned: frozenset[int]


def weight_of(shares: int) -> int:
    """The cgroup v2 weight for cgroup v1 shares. The mapping is linear, so ratios hold up to rounding."""
    return 1 + (_clamped(shares) - _MIN_SHARES) * (_MAX_WEIGHT - 1) // (_MAX_SHARES - _MIN_SHARES)


class CpuControl:
    """The CPU claims of one agent's running tasks; its drivers share one instance."""

    def __init__(self, host_cores: frozenset[int] = frozenset()) -> None:
        """host_cores: the cores that the operator withholds from tasks."""
        self._host_cores = host_cores
        self._claims: dict[str, _Claim] = {}
        self._writing = asyncio.Lock()
        self._warned: set[str] = set()

    async def add(self, task: TaskConfig, folders: list[str], pinned: Iterable[int] = ()) -> None:
        """Apply a started or recovered task's claim. folders: its cgroup in each hierarchy."""
        if task.resources is None:
            return
        cpu = task.resources.cpu
        claim = self._claims[task.id] = _Claim(
            folders=folders,
            shares=cpu.cpu_shares,
            cores=frozenset(cpu.reserved_cores or ()),
            pinned=frozenset(pinned),
        )
        # After an agent restart, the task that reserves a core may not have been recovered yet.
        await self._apply(None if claim.cores else task.id, widen=False)

    async def remove(self, task_id: str) -> None:
        """Return a task's reserved cores to the other tasks."""
        claim = self._claims.pop(task_id, None)
        if claim is not None and claim.cores:
            await self.refresh()

    async def refresh(self) -> None:
        """Apply every claim again. `systemctl daemon-reload` resets the cgroups of Docker containers."""
        await self._apply(None, widen=True)

    async def _apply(self, only: str | None, *, widen: bool) -> None:
        async with self._writing:
            reserved = self._host_cores.union(*(claim.cores for claim in self._claims.values()))
            claims = [claim for name, claim in self._claims.items() if only in (None, name)]
            if claims:
                await asyncio.to_thread(self._write, claims, reserved, widen=widen)

    def _write(self, claims: list[_Claim], reserved: frozenset[int], *, widen: bool) -> None:
        for claim in claims:
            has_cpuset = False
            for directory in claim.folders:
                if claim.shares:
                    self._set(f"{directory}/cpu.weight", str(weight_of(claim.shares)))
                    self._set(f"{directory}/cpu.shares", str(_clamped(claim.shares)))
                current = _effective_cpus(directory)
                if not current:
                    continue
                has_cpuset = True
                allowed = _allowed(claim, _effective_cpus(os.path.dirname(directory)), reserved)
                if not widen:
                    allowed = allowed & current or allowed
                if allowed and allowed != current:
                    for name in ("cpuset.cpus", "cpus"):
                        self._set(f"{directory}/{name}", format_ids(sorted(allowed)))
            if reserved and not has_cpuset and all(map(os.path.isdir, claim.folders)):
                self._warn("a task has no cpuset cgroup that the agent can manage")

    def _set(self, path: str, value: str) -> None:
        try:
            with open(path, "r+", encoding="ascii") as file:
                if file.read().strip() != value:
                    file.seek(0)
                    file.write(f"{value}\n")
        except FileNotFoundError:
            # The task has exited, or the file belongs to the other cgroup version.
            return
        except OSError as error:
            self._warn(f"{os.path.basename(path)}: {error.strerror}")

    def _warn(self, reason: str) -> None:
        if reason not in self._warned:
            self._warned.add(reason)
            log.warning("CPU weights or reserved cores are not enforced", reason=reason)


def _allowed(claim: _Claim, available: frozenset[int], reserved: frozenset[int]) -> frozenset[int]:
    """The CPUs a task may run on; empty when other tasks have reserved all of them."""
    usable = available - (reserved - claim.cores)
    return claim.pinned & usable or claim.cores & usable or usable


def _effective_cpus(directory: str) -> frozenset[int]:
    for name in _EFFECTIVE_CPUS:
        try:
            with open(f"{directory}/{name}", encoding="ascii") as file:
                return frozenset(parse_ids(file.read()))
        except OSError:
            continue
    return frozenset()


def _clamped(shares: int) -> int:
    return min(max(shares, _MIN_SHARES), _MAX_SHARES)
