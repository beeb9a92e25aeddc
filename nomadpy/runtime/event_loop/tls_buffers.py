"""Give each TLS connection a read buffer that grows with its traffic.

asyncio hardcodes 256 KiB per connection, which would cost a server with 10,000 clients 2.5 GB.
A small fixed size would slow down the few connections that carry the log or snapshots.

This replaces a private class of asyncio. If that class changes, connections keep asyncio's default buffers.
"""

import asyncio
import sys
from typing import Any

from nomadpy.runtime import logs

log = logs.get(__name__)

SMALLEST = 8 << 10
LARGEST = 256 << 10


def use_growing_buffers() -> None:
    """Apply to all TLS connections that this process creates from now on."""
    sslproto: Any = getattr(asyncio, "sslproto", None)
    base: Any = getattr(sslproto, "SSLProtocol", None)
    size = getattr(base, "max_size", None)
    if not isinstance(size, int) or not hasattr(base, "buffer_updated"):
        log.warning("TLS connections use more memory on this Python", python=sys.version.split()[0])
        return

    class GrowingProtocol(base):  # type: ignore[misc]
        max_size = SMALLEST

        def buffer_updated(self, nbytes: int) -> None:
            if self.max_size <= nbytes < LARGEST:
                self.max_size *= 2
            super().buffer_updated(nbytes)

    if size > SMALLEST:
        sslproto.SSLProtocol = GrowingProtocol
