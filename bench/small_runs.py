"""Send many small runs to a warm worker over HTTP, next to Celery with a Redis that syncs every write. Needs root.

    ./run bench small_runs [--rounds N]

Each product doubles a number, executes four requests at a time, and acknowledges a result only once it is on the disk.
nomadpy is one agent with a data directory and one worker from the SDK, and Celery has four worker processes. Latency is
measured with one caller, and the rate with eight. The products alternate.
"""

import argparse
import contextlib
import json
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from bench import isolated_host
from nomadpy import sdk
from nomadpy.demo.client import until
from tests.support.partners import partner, python_partner

CALLERS = 8
SECONDS = 5
_CALLER = Path(__file__).with_name("small_runs_caller.py")
_WORKER = "from nomadpy import sdk; sdk.serve(lambda work: 2 * int(work.meta['n']))"
AGENT = {
    "bind_addr": "127.0.0.1",
    "advertise": {"http": "127.0.0.1", "rpc": "127.0.0.1"},
    "server": {"enabled": True, "bootstrap_expect": 1},
    "client": {"enabled": True},
    "plugin": {"raw_exec": {"config": {"enabled": True}}},
}
_TASK = {
    "Name": "double",
    "Driver": "raw_exec",
    "Config": {"command": sys.executable, "args": ["-c", _WORKER]},
}
_JOB = {
    "ID": "double",
    "Type": "batch",
    "ParameterizedJob": {"MetaRequired": ["n"]},
    "RunPolicy": {"Workers": {"Min": 1, "Max": 1, "Concurrency": 4}},
    "TaskGroups": [{"Name": "double", "Tasks": [_TASK]}],
}


@contextlib.contextmanager
def started(*command: str | Path) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


def _register() -> bool:
    try:
        with sdk.Client("http://127.0.0.1:4646") as client:
            client.request("PUT", "/v1/jobs", {"Job": _JOB})
    except sdk.NomadError:
        return False
    return True


def _latencies_s(python: Path, product: str, callers: int, seconds: int) -> list[float]:
    command = [str(python), "-B", str(_CALLER), product, str(callers), str(seconds)]
    latencies_s: list[float] = json.loads(subprocess.check_output(command))
    return latencies_s


def _compare(python: Path, rounds: int) -> None:
    latencies_ms: dict[str, list[float]] = {"celery": [], "nomadpy": []}
    rates: dict[str, list[float]] = {"celery": [], "nomadpy": []}
    for product in rates:
        _latencies_s(python, product, 1, 1)
    for number in range(rounds):
        for product in reversed(rates) if number % 2 else rates:
            alone_s = _latencies_s(python, product, 1, SECONDS)
            latencies_ms[product].append(1000 * statistics.median(alone_s))
            rates[product].append(len(_latencies_s(python, product, CALLERS, SECONDS)) / SECONDS)
    for label, results in (("Median latency in ms", latencies_ms), ("Runs per second", rates)):
        theirs, ours = map(statistics.median, results.values())
        print(f"{label:22} Celery {theirs:7.1f}  nomadpy {ours:7.1f}  ratio {ours / theirs:.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3)
    rounds = parser.parse_args().rounds
    celery = python_partner("celery", "celery[redis]==5.7.0")
    redis = partner("redis-server", from_path=False)
    isolated_host.rerun_inside("bench.small_runs")
    work = Path(tempfile.gettempdir())
    config = work / "agent.json"
    config.write_text(json.dumps(AGENT | {"data_dir": str(work / "data")}))
    worker = ("-A", _CALLER.stem, "worker", "-c", "4", "--without-mingle")
    with (
        started(sys.executable, "-m", "nomadpy", "agent", "-config", config),
        started(redis, "--dir", work, "--appendonly", "yes", "--appendfsync", "always"),
        started(celery, "--workdir", _CALLER.parent, *worker),
    ):
        until(_register, seconds=60, what="the agent")
        _compare(celery.with_name("python"), rounds)


if __name__ == "__main__":
    main()
