"""Replicas of real databases under load recover with balanced books, and without the pause they do not."""

import contextlib
import os
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from nomadpy.agent.volumes.replicas import sender
from nomadpy.models.jobs.resources import Resources
from nomadpy.runtime import programs
from tests.support.agent import busy_databases
from tests.support.agent.replica_nodes import disk, node
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

COPIES = 20


@pytest.fixture
def root(request):
    """The databases do not run as root, so they cannot enter pytest's directories."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        os.chmod(directory, 0o1777)
        with disk(Path(directory, "disk"), getattr(request, "param", "ext4"), "4G") as path:
            yield path


async def checks(root, engine):
    """Yield the result of checking each copy. Transfers are incremental, because a promotion gets a copy of the store."""
    script = [
        "/usr/bin/env",
        f"SOCKETS={root.parent}",
        sys.executable,
        busy_databases.__file__,
        engine,
    ]
    async with node(root / "1") as source, node(root / "2") as target, node(root / "3") as checker:
        path = await source.create("a")
        await source.run(
            [*script, "run", str(path)], "a", resources=Resources(cpu=500, memory_mb=1024)
        )
        await until((path / "ready").exists, "the load", seconds=120)
        for _ in range(COPIES):
            sent = await source.send(target, "a", urgent=True)
            store = target.volumes / ".replicas"
            await programs.run_async(
                ["flock", store / "a", "cp", "-a", store, checker.volumes], 120
            )
            copy = await checker.promote("a", sent.generations["a"])
            yield await programs.run_async([*script, "check", copy], 120, start_new_session=True)
            await checker.delete("a")
            shutil.rmtree(checker.volumes / ".replicas")


@pytest.mark.parametrize(
    ("engine", "root"),
    [*((engine, "ext4") for engine in busy_databases.ENGINES), ("mapped", "xfs")],
    indirect=["root"],
)
async def test_every_copy_of_a_busy_database_is_intact(root, engine):
    results = [result async for result in checks(root, engine)]
    assert [result.stderr[-1500:] for result in results if result.returncode] == []
    transfers = [int(result.stdout) for result in results]
    assert transfers == sorted(set(transfers))


@pytest.mark.parametrize("engine", ["postgres", "mariadb", "sqlite", "mapped"])
async def test_without_the_pause_some_copy_is_corrupt(root, engine, monkeypatch):
    """Redis is left out, because any prefix of its log is valid."""
    monkeypatch.setattr(sender, "__name__", "tests.support.agent.careless_sender")
    async with contextlib.aclosing(checks(root, engine)) as results:
        async for result in results:
            if result.returncode:
                print(result.stderr[-500:])
                return
    pytest.fail("every copy was intact")
