"""Measure how long a replica pauses PostgreSQL while pgbench updates random rows.

It needs root, Debian's postgresql package, and five times the database's size in /var/tmp, whose file system it measures.
"""

import argparse
import asyncio
import contextlib
import glob
import os
import shutil
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path

from tests.support.agent.replica_nodes import Node, node

SCRIPT = """
export PATH={programs}:$PATH PGDATA={data} PGHOST={sockets} PGDATABASE=postgres
initdb --no-sync && pg_ctl start -o "-c listen_addresses= -k $PGHOST" && pgbench -iq -I dtGp -s {scale} && psql -c checkpoint || exit
touch $PGHOST/ready
exec pgbench -n -c 4 -R 500 -T 3600 -P 10 2>$PGHOST/progress
"""
WARM_UP_S = 30


@contextlib.asynccontextmanager
async def database(root: Path, size_mb: int) -> AsyncIterator[Node]:
    async with node(root / "source") as source:
        data, sockets = await source.create("data"), root / "sockets"
        sockets.mkdir()
        for path in (root, root / "source", source.volumes):
            path.chmod(0o755)
        for path in (data, sockets):
            shutil.chown(path, "postgres")
        programs = max(glob.glob("/usr/lib/postgresql/*/bin"))
        script = SCRIPT.format(programs=programs, data=data, sockets=sockets, scale=size_mb // 15)
        await source.run(
            ["setpriv", "--reuid=postgres", "sh", "-c", script], "data", memory_mb=size_mb + 2000
        )
        async with asyncio.timeout(1800):
            while not (sockets / "ready").exists():  # noqa: ASYNC110
                await asyncio.sleep(1)
        await asyncio.sleep(WARM_UP_S)
        yield source


async def measure(source: Node, root: Path, copies: int) -> None:
    async with node(root / "target") as target:
        for _ in range(copies):
            started_s = time.monotonic()
            reply = await source.send(target, "data", pause_limit_s=60)
            print(
                f"pause {reply.pause_s:.2f}s, copy {time.monotonic() - started_s:.0f}s, load average {os.getloadavg()[0]:.0f},",
                (root / "sockets/progress").read_text().splitlines()[-1],
                flush=True,
            )


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size-mb", type=int, default=5000)
    parser.add_argument("--copies", type=int, default=2)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        async with database(Path(directory), arguments.size_mb) as source:
            await measure(source, Path(directory), arguments.copies)


if __name__ == "__main__":
    asyncio.run(main())
