"""A workload that keeps changing the quota shared by two namespaces, and its invariants."""

import asyncio

import msgspec

from nomadpy.models.access.namespace import Namespace
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.calls import NamespaceWrite, QuotaWrite
from nomadpy.models.envelope import Answer
from nomadpy.models.quotas import usage
from nomadpy.models.quotas.limits import limits
from nomadpy.models.quotas.quota import QuotaLimit, QuotaResources, QuotaSpec
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import namespaces, quotas
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.cluster import SimCluster
from nomadpy.state.engine.snapshot import Snapshot

SHARED = ("red", "blue")
"""Namespaces that share the quota."""
QUOTA = "teams"
CALL_TIMEOUT_S = 20.0


class QuotaUser:
    """Repeatedly changes the limits. It starts over after a restore, or while the servers do not support quotas."""

    def __init__(self, cluster: SimCluster, entropy: SeededEntropy) -> None:
        self._cluster = cluster
        self._entropy = entropy

    async def run(self, stop: asyncio.Event) -> None:
        """Change the limits at random intervals until `stop` is set."""
        while not stop.is_set():
            low = int(self._entropy.uniform(600, 3000))
            allocations = int(self._entropy.uniform(0, 12))
            await self._write(cpu=low, allocations=allocations)
            await asyncio.sleep(self._entropy.uniform(0.5, 3.0))
            # Lower the limit again while the evaluations that it unblocked are being planned.
            await self._limit(cpu=2 * low, allocations=0)
            if self._entropy.uniform(0, 1) < 0.7:
                await self._limit(cpu=low, allocations=allocations)
            await asyncio.sleep(self._entropy.uniform(0.5, 3.0))

    async def settle(self) -> None:
        """After healing, make sure that the namespaces exist and their quota has its final limits."""
        for _ in range(20):
            if await self._write(cpu=3000, allocations=0):
                return
            await asyncio.sleep(1.0)
        raise AssertionError("the namespaces were not made after healing")

    async def _write(self, *, cpu: int, allocations: int) -> bool:
        """Return whether every write was acknowledged."""
        if not await self._limit(cpu=cpu, allocations=allocations):
            return False
        for name in SHARED:
            space = Namespace(name=name, quota=QUOTA)
            if not await self._call(namespaces.UPSERT, NamespaceWrite(namespace=space)):
                return False
        return True

    async def _limit(self, *, cpu: int, allocations: int) -> bool:
        allowed = QuotaResources(cpu=cpu, allocations=allocations)
        limit = QuotaLimit(region="global", region_limit=allowed)
        quota = QuotaSpec(name=QUOTA, limits=[limit])
        return await self._call(quotas.UPSERT, QuotaWrite(quota=quota))

    async def _call[Q: msgspec.Struct](self, method: Method[Q, Answer], request: Q) -> bool:
        try:
            await self._cluster.request(self._entropy, method, request, within_s=CALL_TIMEOUT_S)
        except TimeoutError, NomadError:
            return False
        return True


class QuotaWatch:
    """Checks on every entry that usage matches the rows and stays within the limits."""

    def __init__(self) -> None:
        self._used: dict[str, usage.Use] = {}

    def restored(self) -> None:
        """Handle a snapshot restore."""
        self._used.clear()

    def problem(self, snapshot: Snapshot, changed: set[str]) -> str:
        """Return any violation since the last entry, or "". changed: the tables that the entry wrote."""
        if changed.isdisjoint(("allocs", "namespaces")):
            return ""
        for quota in snapshot.quotas():
            members = {namespace.name for namespace in snapshot.namespaces_of_quota(quota.name)}
            used = snapshot.use_of_quota(quota.name)
            counted = usage.merged(
                usage.allocated(alloc.allocated_resources)
                for alloc in snapshot.allocs()
                if alloc.namespace in members and not terminal(alloc)
            )
            before = self._used.get(quota.name, used)
            self._used[quota.name] = used
            for name in (usage.CPU, usage.ALLOCATIONS):
                if used.get(name, 0) != counted.get(name, 0):
                    return (
                        f"quota {quota.name} counts {used}, and its allocations add up to {counted}"
                    )
            if "namespaces" in changed:
                # A namespace that joins the quota keeps its existing usage.
                continue
            for limit in limits(quota):
                amount = used.get(limit.name, 0)
                if amount > max(limit.most, before.get(limit.name, 0)):
                    return f"quota {quota.name} has {amount} {limit.name}, and {limit.most} is its limit"
        return ""
