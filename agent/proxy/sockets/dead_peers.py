"""Close relayed connections whose peer has stopped acknowledging data.

Keepalives cover only idle connections, and the kernel retransmits for about 15 minutes. TCP_USER_TIMEOUT would shorten that, but
it also closes the connection of a live peer that is just not reading, which RFC 9293 section 3.8.6.1 forbids.
"""

import asyncio
import socket
import struct

from nomadpy.agent.proxy.relay import OPEN_RELAYS

SILENT_S = 60.0
INTERVAL_S = 10.0
_BATCH = 256
_TCP_INFO = struct.Struct("=2xBB52xI")
"""tcpi_retransmits, tcpi_probes and tcpi_last_ack_recv of Linux's struct tcp_info."""
_LOST_PROBES = 3


async def close_dead_relays() -> None:
    """Check all relays periodically, forever."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        for number, relay in enumerate(list(OPEN_RELAYS), 1):
            # A relay that has since closed may have passed its client on to another.
            if relay in OPEN_RELAYS and any(is_dead(sock, SILENT_S) for sock in relay.sockets):
                relay.abort()
            if number % _BATCH == 0:
                await asyncio.sleep(0)


def is_dead(sock: socket.socket, silent_s: float) -> bool:
    """Whether the peer has ignored retransmissions or window probes for this long."""
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    except OSError:  # Closed, or a Unix socket.
        return False
    retransmits, probes, silent_ms = _TCP_INFO.unpack(info)
    return bool((retransmits or probes >= _LOST_PROBES) and silent_ms >= silent_s * 1000)
