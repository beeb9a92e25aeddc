"""An agent whose wall clock `year` can advance. Its arguments are a configuration directory and a socket's descriptor.

Each line on the socket is the clock's new offset in seconds. The reply is a JSON line with the size of the state.
"""

import json
import socket
import sys
import threading
import time

from nomadpy.agent.task_logs import store
from nomadpy.config.model import Config
from nomadpy.daemon import main
from nomadpy.daemon.process import Node
from nomadpy.runtime import gc_tuning
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.event_loop import clock_jumps
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.previews import expiry


class _AgingClock:
    offset_ns = 0

    def now_ns(self) -> int:
        return time.time_ns() + self.offset_ns


def _serve(node: Node, clock: _AgingClock) -> None:
    assert node.server is not None
    with socket.socket(fileno=int(sys.argv[2])).makefile("rw") as control:
        while line := control.readline():
            clock.offset_ns = int(line) * SECOND
            rows = {name: len(table) for name, table in node.server.store.snapshot().tables.items()}
            reply = {"rows": rows, "blocks": sys.getallocatedblocks()}
            print(json.dumps(reply), file=control, flush=True)


def _run() -> int:
    clock = _AgingClock()
    SystemClock.now_ns = clock.now_ns
    # These jumps stand for time that has really passed.
    vars(clock_jumps)["CLOCK_TOLERANCE"] = sys.maxsize
    # These timers follow the monotonic clock, and have no settings.
    expiry.INTERVAL_S = store.PRUNE_S = 2.0
    gc_tuning.EVERYTHING_EVERY_S = gc_tuning.SMALL_HEAP_EVERY_S = 30.0

    def build(config: Config) -> Node:
        node = Node(config)
        threading.Thread(target=_serve, args=(node, clock), daemon=True).start()
        return node

    return main({"config": [sys.argv[1]]}, build)


if __name__ == "__main__":
    sys.exit(_run())
