"""A worker's main loop: read requests from stdin and write responses to stdout.

Each message is a four-byte length followed by MessagePack. An initial empty response signals that the worker is ready.
"""

import resource
import signal
import sys
from collections.abc import Callable

import msgspec

from nomadpy.runtime import libc


def serve[Q, R](
    request: type[Q], answer: Callable[[Q], R], *, max_memory: int, no_memory: R
) -> None:
    """Serve until stdin closes. max_memory: the bytes allowed on top of current usage. no_memory: the final response if
    they run out.
    """
    # Exit even if the parent is killed during a computation.
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)
    _limit_memory(max_memory)
    read, decode = sys.stdin.buffer.read, msgspec.msgpack.Decoder(request).decode
    last = msgspec.msgpack.encode(no_memory)
    _send(b"")
    while len(size := read(4)) == 4:
        try:
            data = msgspec.msgpack.encode(answer(decode(read(int.from_bytes(size, "big")))))
        except MemoryError:
            data = last
        _send(data)
        if data is last:
            return


def _send(data: bytes) -> None:
    sys.stdout.buffer.write(len(data).to_bytes(4, "big") + data)
    sys.stdout.buffer.flush()


def _limit_memory(extra_bytes: int) -> None:
    with open("/proc/self/statm") as file:
        limit_bytes = int(file.read().split()[0]) * resource.getpagesize() + extra_bytes
    resource.setrlimit(resource.RLIMIT_AS, (limit_bytes, limit_bytes))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
