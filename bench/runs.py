"""Time runs from dispatch to result next to `docker run --rm`, and measure the memory for a large file. Needs root.

    ./run bench runs [speed] [memory] [--rounds N] [--file-mb N]

speed    A container that exits immediately, on an isolated `cluster init` host: one at a time, and 40 with 4 at a time. The products
         alternate in going first.
memory   A task copies its input to its output, on one server and two clients. Reports how far each agent's peak resident
         memory rose above its level after a small run.
"""

import argparse
import contextlib
import hashlib
import os
import re
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import isolated_host
from nomadpy import sdk
from nomadpy.demo.cluster import LocalCluster, free_ports
from nomadpy.demo.dockerd import make_image, start_private

AT_ONCE = 4
SINGLE_RUNS_PER_ROUND = 5


def _register(client: sdk.Client, task: sdk.Task) -> None:
    client.run(sdk.job("work", sdk.group("work", task), type="batch", parameters=[], retry=False))


def _docker_run(_: int) -> None:
    isolated_host.run(["docker", "run", "--rm", "box:1", "busybox", "true"])


def _dispatch(_: int) -> None:
    with sdk.Client() as client:
        client.result(client.dispatch("work"))


def _seconds(run: Callable[[int], None], count: int) -> float:
    began_s = time.monotonic()
    with ThreadPoolExecutor(AT_ONCE) as pool:
        list(pool.map(run, range(count)))
    return time.monotonic() - began_s


def _compare(label: str, count: int, rounds: int) -> None:
    seconds: dict[Callable[[int], None], list[float]] = {_docker_run: [], _dispatch: []}
    for number in range(rounds):
        for run in reversed(seconds) if number % 2 else seconds:
            seconds[run].append(_seconds(run, count))
    theirs, ours = map(statistics.median, seconds.values())
    print(
        f"{label:<20} Docker {theirs:6.2f} s  nomadpy {ours:6.2f} s  ratio {theirs / ours:.2f}  load {os.getloadavg()[0]:.1f}"
    )


def _speed(root: Path, rounds: int) -> None:
    with contextlib.closing(start_private(root / "docker")) as docker:
        os.environ["DOCKER_HOST"] = docker.endpoint
        make_image(docker, "box:1")
        isolated_host.init_cluster(root / "node")
        with sdk.Client() as client:
            _register(
                client,
                sdk.task("work", ["busybox", "true"], image="box:1", cpu_mhz=500, memory_mb=32),
            )
        _compare("one run", 1, rounds * SINGLE_RUNS_PER_ROUND)
        _compare(f"40 runs, {AT_ONCE} at a time", 40, rounds)


def _peak_mb(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _memory(root: Path, file_mb: int) -> None:
    source = root / "large"
    with source.open("wb") as file:
        for _ in range(file_mb):
            file.write(os.urandom(1 << 20))
    [port] = free_ports(1)
    with (
        LocalCluster(root / "cluster", servers=1, clients=2, plain_http=port) as cluster,
        sdk.Client(f"http://127.0.0.1:{port}") as client,
    ):
        cluster.prepare()
        cluster.start()
        cluster.wait_leader()
        cluster.wait_nodes(2)
        # The extra byte makes the output a new blob, which has to be copied too.
        script = '(cat "$NOMAD_INPUT_DIR"/*; echo) >"$NOMAD_OUTPUT_DIR/copy"'
        _register(client, sdk.task("work", ["/bin/sh", "-ec", script], driver="raw_exec"))
        client.call("work", inputs={"small": b"small"})
        pids = {"SDK": os.getpid()} | {host.name: host.pid for host in cluster.running()}
        for pid in pids.values():
            Path(f"/proc/{pid}/clear_refs").write_text("5")  # Resets the peak.
        before_mb = {name: _peak_mb(pid) for name, pid in pids.items()}
        began_s = time.monotonic()
        [copy] = client.download(client.call("work", inputs=[source], timeout=None), root / "out")
        print(f"{file_mb} MiB in and out: {time.monotonic() - began_s:.0f} s")
        for name, pid in pids.items():
            print(
                f"  {name:<10} {before_mb[name]:4.0f} MiB, and {_peak_mb(pid) - before_mb[name]:.1f} MiB more at its peak"
            )
    with source.open("ab") as appended:
        appended.write(b"\n")
    if _digest(copy) != _digest(source):
        raise SystemExit("The output differs from the input.")


def main() -> None:
    """Run the cases on an isolated host."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("cases", nargs="*", default=["speed", "memory"], metavar="CASE")
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--file-mb", type=int, default=2048)
    options = parser.parse_args()
    if options.rounds < 1 or set(options.cases) - {"speed", "memory"}:
        parser.error("needs at least one round, and the cases speed or memory")
    isolated_host.rerun_inside("bench.runs")
    root = Path(tempfile.gettempdir())
    if "memory" in options.cases:
        _memory(root, options.file_mb)
    if "speed" in options.cases:
        _speed(root, options.rounds)


if __name__ == "__main__":
    main()
