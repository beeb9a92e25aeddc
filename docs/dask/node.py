"""The scheduler or a worker of dask_cluster.py. It needs Dask, but not nomadpy."""

import asyncio
import logging
import os
import signal
import sys
import time
from pathlib import Path

import dask.config
from distributed import Scheduler, Security, Worker

ORPHAN_TIMEOUT_S = float(sys.argv[1])
SECRETS = Path(os.environ["NOMAD_SECRETS_DIR"])
HOST, PORT = os.environ["NOMAD_IP_dask"], int(os.environ["NOMAD_PORT_dask"])
# The node's address does not exist in a group's own network.
LISTEN = "::" if ":" in HOST else "0.0.0.0"  # noqa: S104
ADDRESS = f"tls://[{HOST}]:{PORT}" if ":" in HOST else f"tls://{HOST}:{PORT}"
REJOIN_DELAY_S = 10


async def run_scheduler(security: Security) -> None:
    """Serve until no client has sent a heartbeat for ORPHAN_TIMEOUT_S."""

    async def shrink(count: int) -> int:
        """Move the data off idle workers, and return the new count. Scaling down stops the highest indexes."""

        def index(name: object) -> int:
            return int(str(name).partition("-")[0])

        workers = scheduler.workers.values()
        count = max([count, *(index(worker.name) + 1 for worker in workers if worker.processing)])
        if surplus := [worker.name for worker in workers if index(worker.name) >= count]:
            await scheduler.retire_workers(names=surplus, close_workers=True)
        return max([count, *(index(worker.name) + 1 for worker in workers)])

    async with Scheduler(
        host=LISTEN,
        port=PORT,
        contact_address=ADDRESS,
        protocol="tls",
        security=security,
        dashboard=False,
        dashboard_address="127.0.0.1:0",
    ) as scheduler:
        scheduler.handlers["shrink"] = shrink
        last_seen = time.time()
        while time.time() - last_seen < ORPHAN_TIMEOUT_S:
            await asyncio.sleep(1)
            for name, client in scheduler.clients.items():
                # Tasks can open clients too.
                if not name.startswith("Client-worker"):
                    last_seen = max(last_seen, client.last_seen)
        print("Stopping, because the client is gone", flush=True)


async def run_worker(security: Security) -> None:
    """Work until the scheduler has been unreachable for ORPHAN_TIMEOUT_S."""
    worker = Worker(
        (SECRETS / "scheduler").read_text(),
        name=f"{os.environ['NOMAD_ALLOC_INDEX']}-{os.environ['NOMAD_SHORT_ALLOC_ID']}",
        host=LISTEN,
        port=PORT,
        contact_address=ADDRESS,
        security=security,
        nthreads=1,
        memory_limit=f"{os.environ['NOMAD_MEMORY_LIMIT']}MiB",
        death_timeout=ORPHAN_TIMEOUT_S,
        dashboard_address="127.0.0.1:0",
    )
    try:
        await worker
    except TimeoutError:
        print("Stopping, because the scheduler is gone", flush=True)
        return
    await worker.finished()
    # A batch task that exits successfully is not replaced, so rejoin. A retired worker is stopped before that.
    await asyncio.sleep(REJOIN_DELAY_S)
    os.execv(sys.executable, sys.orig_argv)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, lambda *_: os._exit(0))
    # Each TCP health check would log a failed handshake.
    logging.getLogger("distributed.comm.tcp").addFilter(lambda log: "(EOF)" not in log.getMessage())
    role = os.environ["NOMAD_TASK_NAME"]
    dask.config.set(
        {
            "temporary-directory": os.environ["NOMAD_TASK_DIR"],
            "distributed.comm.tls.ca-file": str(SECRETS / "cert"),
            **{
                f"distributed.comm.tls.{user}.{item}": str(SECRETS / item)
                for user in (role, "client")
                for item in ("cert", "key")
            },
            # Dask's web pages have no login.
            f"distributed.{role}.http.routes": [],
        }
    )
    run = run_scheduler if role == "scheduler" else run_worker
    asyncio.run(run(Security(require_encryption=True)))
