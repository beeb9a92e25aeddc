"""A fresh `nomadpy agent -dev` for API compatibility tests."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import requests

READY_S = 40.0
STOP_S = 20.0


def is_ready(address: str) -> bool:
    """Whether the agent has a healthy leader, a root key and a ready node."""
    nodes = requests.get(f"{address}/v1/nodes", timeout=5).json()
    keys = requests.get(f"{address}/v1/operator/keyring/keys", timeout=5).json()
    health = requests.get(f"{address}/v1/operator/autopilot/health", timeout=5)
    return bool(keys and health.ok and any(node["Status"] == "ready" for node in nodes))


def is_healthy(address: str) -> bool:
    """Whether the agent reports itself healthy, which is all that is visible without a token."""
    return requests.get(f"{address}/v1/agent/health", timeout=5).ok


def wait_until(
    ready: Callable[[str], bool], address: str, process: subprocess.Popen[bytes], log: pathlib.Path
) -> None:
    """Return when the agent is ready."""
    deadline = time.monotonic() + READY_S
    while time.monotonic() < deadline:
        if process.poll() is not None:
            break
        # The agent is not responding yet.
        with contextlib.suppress(requests.RequestException, ValueError):
            if ready(address):
                return
        time.sleep(0.2)
    pytest.fail(f"the agent did not become ready:\n{log.read_text(errors='replace')[-4000:]}")


@contextlib.contextmanager
def running(
    directory: pathlib.Path, config: dict[str, Any], ready: Callable[[str], bool] = is_ready
) -> Iterator[str]:
    """Run an agent with this configuration, including ports, and yield its address. Removes `directory` on exit."""
    (directory / "agent.json").write_text(json.dumps(config))
    log = directory / "agent.log"
    environment = {k: v for k, v in os.environ.items() if not k.startswith("NOMAD_")}
    line = [
        sys.executable,
        "-m",
        "nomadpy",
        "agent",
        "-dev",
        "-config",
        str(directory / "agent.json"),
    ]
    with log.open("wb") as out:
        process = subprocess.Popen(
            line, stdout=out, stderr=subprocess.STDOUT, cwd=directory, env=environment
        )
    try:
        address = f"http://127.0.0.1:{config['ports']['http']}"
        wait_until(ready, address, process, log)
        yield address
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        shutil.rmtree(directory, ignore_errors=True)
