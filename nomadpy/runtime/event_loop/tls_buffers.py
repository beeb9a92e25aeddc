"""Give each TLS connection a read buffer that grows with its traffic.

asyncio hardcodes 256 KiB per connection, which would cost a server with 10,000 clients 2.5 GB.
A small fixed size would slow down the few connections that carry the log or snapshots.
"""

from __future__ import annotations

from asyncio import sslproto

SMALLEST = 8 << 10
LARGEST = 256 << 10


class _GrowingProtocol(sslproto.SSLProtocol):
    max_size = SMALLEST

    def buffer_updated(self, nbytes: int) -> None:
        if self.max_size <= nbytes < LARGEST:
            self.max_size *= 2  # type: ignore[misc]
        super().buffer_updated(nbytes)


def use_growing_buffers() -> None:
    """For all TLS connections that this process makes from now on."""
    sslproto.SSLProtocol = _GrowingProtocol  # type: ignore[misc]
