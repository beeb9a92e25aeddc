"""A listening socket that spreads a burst of TLS handshakes over many event loop iterations.

A handshake takes milliseconds, and a linearizable read needs about ten iterations, so one handshake per iteration would add ten
to every read. Idle iterations take microseconds, so an idle server still accepts at full speed.
"""

import asyncio
import socket
from typing import Any

from nomadpy.runtime.event_loop import fair_selector

ITERATIONS_BETWEEN = 12
LONGEST_PAUSE_S = 0.025
"""A busy server still accepts 40 connections a second, or one in each iteration."""


class PacedSocket(socket.socket):
    """Use this only with the running event loop, which polls it again on the next iteration if connections are waiting."""

    _rejections_left = 0
    _paused_until_s = 0.0

    def accept(self) -> tuple[socket.socket, Any]:
        """Also raises BlockingIOError if it is too early for the next connection.

        The connection is in the HANDSHAKES traffic class until its owner reassigns it.
        """
        now_s = asyncio.get_running_loop().time()
        if self._rejections_left and now_s < self._paused_until_s:
            self._rejections_left -= 1
            raise BlockingIOError
        accepted = super().accept()
        self._rejections_left, self._paused_until_s = ITERATIONS_BETWEEN, now_s + LONGEST_PAUSE_S
        fair_selector.assign(accepted[0], fair_selector.TrafficClass.HANDSHAKES)
        return accepted


def paced(listening: socket.socket) -> PacedSocket:
    """Take over a socket's descriptor. The original socket object becomes unusable."""
    paced_socket = PacedSocket(fileno=listening.detach())
    paced_socket.setblocking(False)
    return paced_socket
