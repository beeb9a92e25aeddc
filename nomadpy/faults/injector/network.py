"""Delay or drop a node's packets.

This uses a netfilter queue instead of netem. Some kernels lack netem, it replaces the interface's queueing discipline, and it
stays in effect if the process that should remove it is killed.
"""

import asyncio
import collections
import contextlib
from collections.abc import AsyncIterator

from nomadpy.faults.injector.instructions import ANSWERED_S, Measure, Order
from nomadpy.faults.injector.iptables_rules import Rules
from nomadpy.faults.injector.packet_queue import PacketQueue
from nomadpy.runtime.entropy import SeededEntropy


class PacketVerdicts:
    """Issues a verdict for each queued packet. Delayed packets keep their order. `affected` counts those delayed or dropped."""

    def __init__(self, queue: PacketQueue, seed: str) -> None:
        self._queue = queue
        self.affected = 0
        self._delay_s = self._loss = 0.0
        self._loss_entropy = SeededEntropy(seed)
        self._held: collections.deque[int] = collections.deque()

    def impair(self, *, delay_s: float, loss: float) -> None:
        """Delay or drop packets from now on."""
        self._delay_s, self._loss = delay_s, loss

    def take(self) -> None:
        """Handle the packets that have arrived."""
        for packet in self._queue.arrived():
            if self._delay_s:
                self.affected += 1
                self._held.append(packet)
                asyncio.get_running_loop().call_later(self._delay_s, self._release_oldest)
            else:
                is_dropped = self._loss_entropy.uniform(0, 1) < self._loss
                self.affected += is_dropped
                self._queue.decide(packet, accept=not is_dropped)

    def end(self) -> None:
        """Release the held packets, and let all further ones pass."""
        self._delay_s = self._loss = 0.0
        while self._held:
            self._release_oldest()

    def _release_oldest(self) -> None:
        if self._held:
            self._queue.decide(self._held.popleft(), accept=True)


class Impairment(PacketVerdicts):
    """The verdicts for a node's fault."""

    def __init__(self, queue: PacketQueue, order: Order) -> None:
        super().__init__(queue, order.fault.id)
        self._order = order

    def begin(self) -> None:
        """Start the fault."""
        kind, amount = self._order.fault.fault, self._order.amount
        self.impair(
            delay_s=amount if kind == "packet-slow" else 0.0,
            loss={"packet-loss": amount, "partition": 1.0}.get(kind, 0.0),
        )


@contextlib.asynccontextmanager
async def impaired(order: Order) -> AsyncIterator[Measure]:
    """Delay or drop the node's packets, starting after ANSWERED_S. Raises OSError."""
    loop, rules = asyncio.get_running_loop(), Rules(order.data_dir, order.link)
    await asyncio.to_thread(rules.remove)
    async with contextlib.AsyncExitStack() as undo:
        queue = undo.enter_context(contextlib.closing(PacketQueue(rules.queue)))
        impairment = Impairment(queue, order)
        loop.add_reader(queue, impairment.take)
        undo.callback(loop.remove_reader, queue)
        undo.push_async_callback(asyncio.to_thread, rules.remove)
        await asyncio.to_thread(rules.add, partition=order.fault.fault == "partition")
        undo.callback(impairment.end)
        undo.callback(loop.call_later(ANSWERED_S, impairment.begin).cancel)
        yield lambda: impairment.affected
