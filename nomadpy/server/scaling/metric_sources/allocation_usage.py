"""`nomad-apm`: the CPU and memory usage of a group's allocations, queried from their clients."""

import asyncio
from typing import Protocol

import msgspec

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import NodeRead
from nomadpy.models.nodes.stats import AllocResourceUsage
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import client
from nomadpy.runtime.errors import DefiniteError, NomadError
from nomadpy.scheduler.scaling.policy import Check
from nomadpy.scheduler.scaling.queries import Query, over_allocations
from nomadpy.scheduler.scaling.strategies import Measurement
from nomadpy.server.scaling.metric_sources.source import Group

MAX_ASKED = 100
"""The maximum number of allocations to query per group. Larger groups are sampled evenly."""
AT_ONCE = 16
ANSWER_S = 5.0
WARMUP_NS = 5_000_000_000
"""How long a new task's CPU usage is ignored. It reflects startup, and not yet the task's share of the load."""
_MIB = 1 << 20


class NodeCaller(Protocol):
    """Calls clients without a token. Implemented in server/kernel/forward.py."""

    async def call_node[Q: msgspec.Struct, R: msgspec.Struct](
        self, node_id: str, method: Method[Q, R], request: Q, *, timeout_s: float
    ) -> R: ...


class AllocationUse:
    """A Source (source.py)."""

    def __init__(self, nodes: NodeCaller) -> None:
        self._nodes = nodes

    async def __call__(self, group: Group, check: Check, query: Query) -> Measurement:  # noqa: ARG002
        """See Source. At least half of the sampled allocations must respond."""
        step = -(-len(group.running) // MAX_ASKED) or 1
        sampled = group.running[::step]
        slots = asyncio.Semaphore(AT_ONCE)

        async def measure(alloc: Allocation) -> float | str | None:
            async with slots:
                return await self._value(alloc, query.metric)

        async with asyncio.TaskGroup() as tasks:
            pending = [tasks.create_task(measure(a), name=f"measure-{a.id}") for a in sampled]
        results = [task.result() for task in pending]
        values = [value for value in results if isinstance(value, float)]
        errors = [value for value in results if isinstance(value, str)]
        if len(errors) * 2 > len(sampled):
            raise DefiniteError(
                f"{len(errors)} of {len(sampled)} allocations did not report their usage: {errors[0]}"
            )
        reporting = round(len(group.running) * len(values) / (len(sampled) or 1))
        return over_allocations(query, values, reporting)

    async def _value(self, alloc: Allocation, metric: str) -> float | str | None:
        """Return one allocation's usage, an error message, or None while it warms up."""
        try:
            usage = await usage_of(self._nodes, alloc)
        except (NomadError, msgspec.MsgspecError) as error:
            return str(error) or type(error).__name__
        if metric.startswith("cpu") and _is_warming_up(alloc, usage.timestamp):
            return None
        return value_of(usage, alloc, metric)


def _is_warming_up(alloc: Allocation, sampled_ns: int) -> bool:
    """Whether every task has only just started. Both times come from the node's clock."""
    started = [gotime.to_ns(state.started_at) for state in (alloc.task_states or {}).values()]
    first_ns = min(filter(None, started), default=0)
    return bool(first_ns) and 0 <= sampled_ns - first_ns < WARMUP_NS


async def usage_of(nodes: NodeCaller, alloc: Allocation) -> AllocResourceUsage:
    """Query an allocation's client. Raises NomadError or msgspec.MsgspecError."""
    request = NodeRead(alloc_id=alloc.id, namespace=alloc.namespace)
    response = await nodes.call_node(alloc.node_id, client.ALLOC_STATS, request, timeout_s=ANSWER_S)
    return msgspec.json.decode(response.body, type=AllocResourceUsage)


def value_of(usage: AllocResourceUsage, alloc: Allocation, metric: str) -> float:
    """Return CPU as a percentage of one core, memory in bytes, or either as a percentage of the allocated amount."""
    total = usage.resource_usage
    cpu = None if total is None else total.cpu_stats
    memory = None if total is None else total.memory_stats
    tasks = (alloc.allocated_resources.tasks if alloc.allocated_resources else None) or {}
    if metric == "cpu":
        return 0.0 if cpu is None else cpu.percent
    if metric == "cpu-allocated":
        allocated = sum(task.cpu.cpu_shares for task in tasks.values())
        return 0.0 if cpu is None or not allocated else 100 * cpu.total_ticks / allocated
    used = 0 if memory is None else memory.held
    if metric == "memory":
        return float(used)
    allocated = sum(task.memory.memory_mb for task in tasks.values()) * _MIB
    return 100 * used / allocated if allocated else 0.0
