"""Run `nomadpy agent` for the growth benchmark, which reads its peak memory through a Unix socket.

The agent shares no responses between requests. On a busy cluster, a write invalidates them before they are used again.
"""

import socket
import sys
import threading
import tracemalloc
from collections.abc import Awaitable, Callable
from unittest import mock

from nomadpy.__main__ import main
from nomadpy.server.kernel.reads.response_cache import Body, SharedBodies


def _report_peaks(listener: socket.socket) -> None:
    """For each connection, trace allocations until the peer sends a byte, and then send it their peak."""
    while True:
        connection, _ = listener.accept()
        with connection:
            tracemalloc.start()
            connection.sendall(b"+")
            is_waiting = connection.recv(1)
            _, peak_bytes = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            if is_waiting:
                connection.sendall(b"%d" % peak_bytes)


async def _build_anew(
    _bodies: SharedBodies, _key: object, _versions: object, make: Callable[[], Awaitable[Body]]
) -> Body:
    return await make()


if __name__ == "__main__":
    server = socket.create_server(sys.argv.pop(1), family=socket.AF_UNIX)
    threading.Thread(target=_report_peaks, args=(server,), daemon=True).start()
    with mock.patch.object(SharedBodies, "get", _build_anew):
        sys.exit(main())
