"""Delay or drop a node's packets.

This uses a netfilter queue instead of netem. Some kernels lack netem, it replaces the interface's queueing discipline, and it
stays in effect if the process that should remove it is killed.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
from collections.abc import AsyncIterator

from nomadpy.faults.injector.instructions import ANSWERED_S, Order
from nomadpy.faults.injector.iptables_rules import Rules
from nomadpy.faults.injector.packet_queue import PacketQueue
from nomadpy.runtime.entropy import SeededEntropy


class Impairment:
    """Issues a verdict for each queued packet. Delayed packets keep their order."""

    def __init__(self, queue: PacketQueue, order: Order) -> None:
        self._queue = queue
        self._order = order
        self._delay_s = self._loss = 0.0
        self._loss_entropy = SeededEntropy(order.fault.id)
        self._held: collections.deque[int] = collections.deque()

    def begin(self) -> None:
        """Delay or drop packets from now on."""
        kind, amount = self._order.fault.fault, self._order.amount
        self._delay_s = amount if kind == "packet-slow" else 0.0
        self._loss = {"packet-loss": amount, "partition": 1.0}.get(kind, 0.0)

    def take(self) -> None:
        """Handle the packets that have arrived."""
        for packet in self._queue.arrived():
            if self._delay_s:
                self._held.append(packet)
                asyncio.get_running_loop().call_later(self._delay_s, self._release_oldest)
            else:
                self._queue.decide(packet, accept=self._loss_entropy.uniform(0, 1) >= self._loss)

    def end(self) -> None:
        """Release the held packets, and let all further ones pass."""
        self._delay_s = self._loss = 0.0
        while self._held:
            self._release_oldest()

    def _release_oldest(self) -> None:
        if self._held:
            self._queue.decide(self._held.popleft(), accept=True)


@contextlib.asynccontextmanager
async def impaired(order: Order) -> AsyncIterator[None]:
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
        yield
