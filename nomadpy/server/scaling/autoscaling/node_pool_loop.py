"""Scale node pools by running the steps from feature_state/node_pool_scaling/decide.py.

This server commits a log entry before each script call, so a deposed leader never runs the
script.
"""

import asyncio
import functools
from collections.abc import Sequence

from nomadpy.feature_state.node_pool_scaling.decide import Unneeded, decide
from nomadpy.feature_state.node_pool_scaling.requests import (
    DRAIN_MARK,
    Pool,
    PoolRules,
    Step,
    after_script,
)
from nomadpy.feature_state.node_pool_scaling.state import PoolScalingSet
from nomadpy.fsm.commands import NodeDrain
from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.node import DrainStrategy, Node, NodeEvent
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.long_work import LongWork
from nomadpy.server.scaling.autoscaling.node_script import run_script
from nomadpy.server.workloads.evaluations import new_evaluations

log = logs.get(__name__)

REST_FACTOR = 20
"""The minimum ratio of a pool's pause to the duration of its last decision."""
LONGEST_REST_S = 120.0


class NodeScaler(Duty):
    """Runs one task per configured pool."""

    name = "node-scaler"
    is_external = True

    def __init__(self, core: Core, pools: Sequence[PoolRules], long_work: LongWork) -> None:
        self._core = core
        self._pools = pools
        self._long_work = long_work
        self._unneeded: dict[str, Unneeded] = {}
        # Each decision must see those of the other pools: they may serve the same jobs.
        self._decision_lock = asyncio.Lock()

    def stop(self) -> None:
        """Discard observations. The next leader must determine for itself that a node is unneeded."""
        self._unneeded.clear()

    async def run(self) -> None:
        """Scale every pool until canceled."""
        async with asyncio.TaskGroup() as tasks:
            for rules in self._pools:
                tasks.create_task(self._scale(rules), name=f"node-scaler-{rules.name}")

    async def _scale(self, rules: PoolRules) -> None:
        if self._core.snapshot().node_pool(rules.name) is None:
            log.warning(
                "autoscaled node pool does not exist; fix its name in the autoscaler block, or "
                "create it with `node pool apply`",
                pool=rules.name,
            )
        took_s = 0.0
        while True:
            await asyncio.sleep(
                max(rules.interval_ns / 1e9, min(took_s * REST_FACTOR, LONGEST_REST_S))
            )
            try:
                took_s = await self._round(rules)
            except NomadError as error:
                log.warning("failed to scale node pool", pool=rules.name, error=error.message)
            except Exception:
                # An error here must not take down the other leader duties.
                log.exception("failed to scale node pool", pool=rules.name)

    @counted
    async def _round(self, rules: PoolRules) -> float:
        """Take one step; return how many seconds its decision took."""
        async with self._decision_lock:
            started_s = self._core.clock.monotonic()
            step = await self._decide(rules)
            took_s = self._core.clock.monotonic() - started_s
            await self._write(step)
        if step is not None and step.action in ("add", "remove"):
            variables = _variables(step, rules) | {"NOMADPY_REGION": self._core.settings.region}
            failure = await run_script(
                (*rules.command, step.action), variables, rules.timeout_ns / 1e9
            )
            await self._write(after_script(self._pool(rules), step.action, failure))
        return took_s

    def _pool(self, rules: PoolRules) -> Pool:
        return Pool(self._core.snapshot(), rules, self._core.clock.now_ns())

    async def _decide(self, rules: PoolRules) -> Step | None:
        work = functools.partial(
            decide,
            self._pool(rules),
            self._unneeded.get(rules.name, {}),
            servers={peer.name for peer, _ in self._core.raft.peers()},
            entropy=SeededEntropy(self._core.entropy.uuid()),
        )
        step, self._unneeded[rules.name] = await self._long_work.do(work)
        return step

    async def _write(self, step: Step | None) -> None:
        if step is None:
            return
        node = step.node
        await self._core.propose(
            PoolScalingSet(
                scaling=step.scaling,
                node_indexes={node.id: node.modify_index} if node else {},
                drain=self._drain(step, node)
                if node and step.action in ("drain", "undrain")
                else None,
                purge=node.id if node and step.action == "purge" else "",
            )
        )
        event = step.scaling.events[0]
        log_event = log.warning if event.error else log.info
        log_event("scaling node pool", pool=step.scaling.pool, step=event.message)

    def _drain(self, step: Step, node: Node) -> NodeDrain:
        core, details, removal = self._core, step.scaling.events[0], step.scaling.removal
        event = NodeEvent(
            message=f"Autoscaler: {details.message}",
            subsystem="Drain",
            timestamp=from_ns(details.time),
        )
        if removal is not None:
            # No deadline, because tasks are never killed just to scale in.
            strategy = DrainStrategy(started_at=event.timestamp)
            return NodeDrain(
                node_id=node.id, drain=strategy, meta={DRAIN_MARK: removal.id}, event=event
            )
        evaluations = new_evaluations.for_node(
            core.snapshot(), node, entropy=core.entropy, now_ns=details.time, new_capacity=True
        )
        return NodeDrain(
            node_id=node.id, drain=None, mark_eligible=True, event=event, evaluations=evaluations
        )


def _variables(step: Step, rules: PoolRules) -> dict[str, str]:
    details = {"POOL": rules.name, "POOL_MAX": str(rules.max)}
    addition, removal, node = step.scaling.addition, step.scaling.removal, step.node
    if node is not None and removal is not None:
        details |= {"REQUEST_ID": removal.id, "NODE_ID": node.id, "NODE_NAME": node.name}
        details["NODE_ADDRESS"] = (node.attributes or {}).get("unique.network.ip-address", "")
    elif addition is not None:
        details |= {"REQUEST_ID": addition.id, "COUNT": str(addition.count)}
    return {f"NOMADPY_{name}": value for name, value in details.items()}
