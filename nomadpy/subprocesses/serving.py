"""A worker's main loop: read requests from stdin and write responses to stdout.

Each message is a four-byte length followed by MessagePack. An initial empty response signals that the worker is ready.
"""

import resource
import signal
import sys
import threading
from collections.abc import Callable

import msgspec

from nomadpy.runtime import libc

_STACK_BYTES = 512 << 10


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


def serve_concurrently[Q, R](
    request: type[Q], answer: Callable[[Q], R], *, max_memory: int
) -> None:
    """Like `serve`, with a thread for each request. Requests and responses are pairs of a number and a value."""
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)
    _limit_memory(max_memory)
    threading.stack_size(_STACK_BYTES)
    sending = threading.Lock()

    def respond(number: int, value: Q) -> None:
        data = msgspec.msgpack.encode((number, answer(value)))
        with sending:
            _send(data)

    read = sys.stdin.buffer.read
    decode = msgspec.msgpack.Decoder(tuple[int, request]).decode  # type: ignore[valid-type]
    _send(b"")
    while len(size := read(4)) == 4:
        arguments = decode(read(int.from_bytes(size, "big")))
        threading.Thread(target=respond, args=arguments, daemon=True).start()


def _send(data: bytes) -> None:
    sys.stdout.buffer.write(len(data).to_bytes(4, "big") + data)
    sys.stdout.buffer.flush()


def _limit_memory(extra_bytes: int) -> None:
    with open("/proc/self/statm") as file:
        limit_bytes = int(file.read().split()[0]) * resource.getpagesize() + extra_bytes
    resource.setrlimit(resource.RLIMIT_AS, (limit_bytes, limit_bytes))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
