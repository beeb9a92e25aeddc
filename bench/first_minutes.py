"""Time a new user's installation, first cluster and first job.

./run bench first_minutes

Builds the wheel with the web UI, installs it into a new environment from the package cache, runs `nomadpy demo` until
the UI and the service respond, and then runs the `nomadpy job init` example on a dev agent.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from bench import interrupt
from bench.start import DevAgent
from nomadpy.demo.client import until

ROOT = Path(__file__).parents[1]
MB = 1e6


def installed(directory: Path) -> tuple[Path, float, float]:
    """The installed command, the seconds that the installation took, and the wheel's size in MB."""
    uv = Path(sys.executable).with_name("uv")
    subprocess.run([uv, "build", "--wheel", "-q", "-o", directory, ROOT], check=True)
    (wheel,) = directory.glob("*.whl")
    started_at = time.monotonic()
    environment = directory / "environment"
    subprocess.run([uv, "venv", "-q", environment], check=True)
    line = [uv, "pip", "install", "-q", "--python", environment / "bin/python", wheel]
    subprocess.run(line, check=True)
    return (
        environment / "bin/nomadpy",
        time.monotonic() - started_at,
        wheel.stat().st_size / MB,
    )


def demo(command: Path) -> float:
    """Return the seconds until the service and the web UI respond."""
    started_at = time.monotonic()
    process = subprocess.Popen([command, "demo"], stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    try:
        for line in process.stdout:
            if match := re.search(r"Web UI +(http://\S+/ui/)", line):
                with urllib.request.urlopen(match[1]) as response:
                    assert b"<script" in response.read()
                return time.monotonic() - started_at
        raise SystemExit("the demo exited unexpectedly")
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait()


def first_job(command: Path, directory: Path) -> float:
    """Seconds that `job run` takes for the example, until its deployment is successful."""
    agent = DevAgent(directory, dict(os.environ))
    try:
        until(lambda: agent.get("/v1/nodes"), seconds=30, what="a node")
        environment = {**os.environ, "NOMAD_ADDR": f"http://{agent.address}"}
        subprocess.run(
            [command, "job", "init", "-short"],
            cwd=directory,
            env=environment,
            check=True,
            stdout=subprocess.DEVNULL,
        )
        started_at = time.monotonic()
        subprocess.run(
            [command, "job", "run", "example.nomad.hcl"],
            cwd=directory,
            env=environment,
            check=True,
            stdout=subprocess.DEVNULL,
        )
        return time.monotonic() - started_at
    finally:
        agent.stop()


def main() -> None:
    interrupt.install_handlers()
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-bench-"))
    try:
        command, install_s, wheel_mb = installed(directory)
        first_s = demo(command)
        # Measure the second start, because the first one compiles the package.
        again_s = demo(command)
        job_s = first_job(command, directory)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    print(f"load average {os.getloadavg()[0]:.1f}, {os.cpu_count()} cores")
    print("| | measured | target |\n|---|---|---|")
    print(f"| wheel with the web UI | {wheel_mb:.1f} MB | 2 |")
    print(f"| installation, packages in the cache | {install_s:.1f} s | |")
    print(
        f"| from the start of installation to the open web UI | {install_s + first_s:.1f} s | 30 |"
    )
    print(
        f"| `nomadpy demo` until its service answers, first and second start | {first_s:.1f}, {again_s:.1f} s | 8 |"
    )
    print(f"| `nomadpy job run` of the example until it is healthy | {job_s:.1f} s | 2.5 |")


if __name__ == "__main__":
    main()
