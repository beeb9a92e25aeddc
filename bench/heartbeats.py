"""An extra node, in a separate process, that sends 50 heartbeats per second and records their latencies.

The maximum latency plus the heartbeat interval bounds the server's longest event loop stall.
"""

import asyncio
import contextlib
import multiprocessing
import time
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from pathlib import Path

from bench.placement import Results
from nomadpy.models.calls import NodeHeartbeat, NodeRegister
from nomadpy.pki.tls import load_material
from nomadpy.rpc.methods import nodes
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.tls_network import TLSNetwork
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.nodes import Shape, make_node

PAUSE_S = 0.02
TIMEOUT_S = 60.0
TOO_SMALL = Shape(1, 1, 1)
"""Nothing is placed on it."""


async def _beat(address: str, flags: list[str], pipe: Connection) -> None:
    entropy = SystemEntropy()
    files = [Path(flag.partition("=")[2]) for flag in flags]
    pool = Pool(TLSNetwork(load_material(*files) if files else None, role="client"), None, entropy)
    node = make_node(0, TOO_SMALL, "heartbeats", entropy)
    await pool.call(address, nodes.REGISTER, NodeRegister(node=node), timeout_s=TIMEOUT_S)
    beat = NodeHeartbeat(node_id=node.id, secret_id=node.secret_id, status="ready")
    latencies: list[float] = []
    failed = 0
    while True:
        started_at = time.perf_counter()
        try:
            await pool.call(address, nodes.HEARTBEAT, beat, timeout_s=TIMEOUT_S)
        except NomadError:
            failed += 1
        latencies.append(time.perf_counter() - started_at)
        if pipe.poll():
            pipe.recv()
            pipe.send((sorted(latencies), failed))
            latencies, failed = [], 0
        await asyncio.sleep(PAUSE_S)


@contextlib.contextmanager
def heartbeats(address: str, flags: list[str]) -> Iterator[Callable[[], Results]]:
    """Yield a function that returns the results since its last call. `address` and `flags` come from `placement.servers`."""
    pipe, child_pipe = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(
        target=lambda: asyncio.run(_beat(address, flags, child_pipe)), daemon=True
    )
    process.start()
    child_pipe.close()

    def results() -> Results:
        pipe.send(None)
        latencies, failed = pipe.recv()
        return {
            "heartbeat p99 ms": latencies[len(latencies) * 99 // 100] * 1000,
            "longest ms": latencies[-1] * 1000,
            "failed": failed,
        }

    try:
        yield results
    finally:
        process.kill()
        process.join()
