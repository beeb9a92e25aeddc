"""Measure volume replicas on a real cluster of one server and two clients, next to plain rsync. Needs root.

Each case gets a new file system in a loop file, which needs about three times the volume's size. A task rewrites and syncs random
pages in 1% of the files, with 1 ms between writes. Transfers use TLS and pass through the server, without a rate limit. The baseline is
`rsync -a --no-whole-file` between two local directories, followed by `sync`. Throughput is the task's over a 5-minute interval with one
transfer, relative to the 10 seconds before it. The stop time is the longest gap between its writes during `volume move`.
"""

import argparse
import contextlib
import itertools
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import psutil

from nomadpy.agent.volumes.replicas import receiver
from nomadpy.demo.client import until
from tests.support.agent.replica_nodes import disk
from tests.support.real_cluster import RealCluster, group, job, real_cluster, shell

CASES = {
    "100MB": (100, 10**6),
    "1GB": (100, 10**7),
    "10GB": (100, 10**8),
    "10000-files": (10_000, 4096),
    "100000-files": (100_000, 4096),
}
"""The number of files, and the size of each."""
INTERVAL_S, BASELINE_S = 300, 10
CLIENT = 'client {\n  options {\n    "host_volumes.replica_rate" = "0"\n  }\n}\n'
WRITER = """
import glob, os, random, sys, time
paths, log = glob.glob("data/0/*"), open(sys.argv[1], "a", buffering=1)
while True:
    fd = os.open(random.choice(paths), os.O_WRONLY | os.O_DSYNC)
    os.pwrite(fd, os.urandom(4096), random.randrange(os.fstat(fd).st_size // 4096) * 4096)
    os.close(fd)
    log.write(f"{time.monotonic()}\\n")
    time.sleep(0.001)
"""


def wait(condition: Callable[[], object]) -> float:
    until(condition, seconds=900, what="the next step", every_s=0.02)
    return time.monotonic()


def plain_rsync(source: Path, target: Path) -> float:
    started_s = time.monotonic()
    subprocess.run(["rsync", "-a", "--no-whole-file", f"{source}/", target], check=True)
    subprocess.run(["sync", "-f", target], check=True)
    return time.monotonic() - started_s


def next_transfer(volume: Path) -> tuple[float, float]:
    """Return when the source's staging directory appears and disappears."""

    def is_running() -> bool:
        return any(volume.parent.glob(".captures/*"))

    return wait(is_running), wait(lambda: not is_running())


def wait_for_receiver(cluster: RealCluster) -> None:
    """Wait until the target has stored its hourly generation, which would otherwise delay the next transfer."""
    for client in cluster.clients:
        for child in psutil.Process(client.pid).children():
            with contextlib.suppress(psutil.NoSuchProcess):
                if receiver.__name__ in child.cmdline():
                    child.wait(900)


def create_volume(cluster: RealCluster, count: int, size: int) -> tuple[str, Path]:
    capability = {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
    spec = {"Name": "data", "PluginID": "mkdir", "RequestedCapabilities": [capability]}
    volume = cluster.any_api.put("/v1/volume/host/create", {"Volume": spec})["Volume"]
    path, contents = Path(volume["HostPath"]), os.urandom(size)
    for number in range(count):
        (directory := path / str(number % 100)).mkdir(exist_ok=True)
        (directory / str(number)).write_bytes(contents)
    subprocess.run(["sync", "-f", path], check=True)
    return f"/v1/volume/host/{volume['ID']}", path


def measure(cluster: RealCluster, root: Path, count: int, size: int) -> str:
    api, log = cluster.any_api, root.with_name("writes")
    url, path = create_volume(cluster, count, size)

    def writes(start_s: float, end_s: float = float("inf")) -> list[float]:
        return [at for at in map(float, log.read_text().split()) if start_s <= at < end_s]

    (root / "writer.py").write_text(WRITER)
    mounts = [{"Volume": "v", "Destination": "data"}]
    task = shell(
        f"exec {sys.executable} {root}/writer.py {log}",
        VolumeMounts=mounts,
        Resources={"CPU": 500, "MemoryMB": 512},
    )
    cluster.run(
        job("writer", group(task, Volumes={"v": {"Name": "v", "Type": "host", "Source": "data"}}))
    )
    plain_first_s = plain_rsync(path, root / "plain")
    time.sleep(BASELINE_S)
    plain_next_s = plain_rsync(path, root / "plain")
    shutil.rmtree(root / "plain")

    api.put(f"{url}/replication", {"Enabled": True, "Interval": 3600 * 10**9})
    first_start_s, first_end_s = next_transfer(path)
    wait(lambda: api.get(f"{url}/replication")["Time"])
    wait_for_receiver(cluster)
    time.sleep(BASELINE_S)
    # A changed policy starts a copy at once.
    api.put(f"{url}/replication", {"Enabled": True, "Interval": 7200 * 10**9})
    start_s, end_s = next_transfer(path)
    wait_for_receiver(cluster)
    time.sleep(1)
    status = api.get(f"{url}/replication")
    logs = "".join(client.log_file.read_text() for client in cluster.clients)
    sent_bytes = int(re.findall(r"sent_bytes\W+(\d+)", logs)[-1])
    rate = len(writes(start_s - BASELINE_S, start_s)) / BASELINE_S
    lost_s = end_s - start_s - len(writes(start_s, end_s)) / rate

    move_s = time.monotonic()
    cluster.command(cluster.servers[0], "volume", "move", "-detach", "data")
    moved_s = wait(lambda: not path.exists())
    wait(lambda: writes(moved_s))
    stop_s = max(later - earlier for earlier, later in itertools.pairwise(writes(move_s)))
    first_s, next_s = first_end_s - first_start_s, end_s - start_s
    return (
        f"{first_s:.1f}s ({first_s / plain_first_s:.1f}x) | {next_s:.1f}s ({next_s / plain_next_s:.1f}x) | "
        f"{sent_bytes / 1e6:.1f} MB | {status['Pause'] / 1e9:.2f}s | {1 - lost_s / INTERVAL_S:.1%} | "
        f"{stop_s:.1f}s | {os.getloadavg()[0]:.0f} | {status['Problem']}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--file-systems", nargs="+", default=["ext4", "xfs"])
    arguments = parser.parse_args()
    print(
        "| Volume | File system | First copy | Next copy | Sent | Pause | Throughput | Move | Load |"
    )
    for name, kind in itertools.product(arguments.cases, arguments.file_systems):
        count, size = CASES[name]
        with (
            tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
            disk(Path(directory, "d"), kind, str(2 * count * size + 12 * 10**9)) as root,
            mock.patch.object(tempfile, "tempdir", str(root)),
            real_cluster(servers=1, clients=2, client_extra=CLIENT) as cluster,
        ):
            print(f"| {name} | {kind} | {measure(cluster, root, count, size)}", flush=True)


if __name__ == "__main__":
    main()
