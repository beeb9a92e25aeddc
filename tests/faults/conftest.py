"""A private network and disk, so that a test's faults affect nothing else on the machine."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.runtime import libc


@pytest.fixture(scope="module")
def own_network() -> Iterator[None]:
    """Run this thread and its children in a new network namespace."""
    with open("/proc/thread-self/ns/net", "rb") as before:
        libc.unshare(libc.CLONE_NEWNET)
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            libc.setns(before.fileno(), libc.CLONE_NEWNET)


@pytest.fixture(scope="module")
def small_disk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("disk")
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=128m", "tmpfs", directory], check=True)
    yield directory
    subprocess.run(["umount", "--lazy", directory], check=True)
