"""A worker's entry points. `serve` is its task, and the coordinator runs `join` and `attempt` through exec sessions."""

from __future__ import annotations

import contextlib
import json
import os
import select
import shutil
import signal
import sys
import threading
import time
from pathlib import Path
from typing import Any

from . import shuffle
from .programs import Programs
from .protocol import HEARTBEAT_S, AttemptError, Recipe, unframed
from .steps import Steps

_REPORTING = threading.Lock()


def main() -> None:
    """Run the process that the first argument names."""
    home = Path(os.environ["NOMAD_TASK_DIR"])
    for name in ("files", "maps", "attempts"):
        (home / name).mkdir(exist_ok=True)
    if sys.argv[1] == "serve":
        _serve(home, lease_s=float(sys.argv[2]))
        return
    if os.getpgrp() != os.getpid():
        os.setpgid(0, 0)
    order = json.loads(sys.stdin.buffer.readline())
    (_join if sys.argv[1] == "join" else _attempt)(home, order)


def _serve(home: Path, *, lease_s: float) -> None:
    """Serve map output until no coordinator has been connected for `lease_s`."""
    host, port = os.environ["NOMAD_IP_shuffle"], int(os.environ["NOMAD_PORT_shuffle"])  # noqa: SIM112
    server = shuffle.Server(os.environ.get("NOMADPY_SHUFFLE_BIND", host), port, home / "maps")
    threading.Thread(target=server.serve_forever, daemon=True).start()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    lease = home / "lease"
    lease.touch()
    disconnected_s = 0.0
    while disconnected_s < lease_s:
        renewed = lease.stat().st_mtime_ns
        time.sleep(HEARTBEAT_S)
        disconnected_s = (
            disconnected_s + HEARTBEAT_S if lease.stat().st_mtime_ns == renewed else 0.0
        )
    sys.stderr.write(f"no contact with the coordinator for {lease_s:g} s: exiting\n")


def _join(home: Path, order: dict[str, Any]) -> None:
    """Receive the files of the run, then renew the lease for as long as the session lasts."""
    while not (home / "lease").exists():
        time.sleep(0.05)
    for name in order["files"]:
        incoming = home / f"incoming-{os.getpid()}"
        _receive(home, incoming)
        incoming.chmod(0o755)
        incoming.replace(home / "files" / name)
    _report({"address": os.environ["NOMAD_ADDR_shuffle"]})  # noqa: SIM112
    _send_heartbeats(home)


def _attempt(home: Path, order: dict[str, Any]) -> None:
    # A worker runs one attempt at a time, so existing files belong to canceled attempts.
    shutil.rmtree(home / "attempts", ignore_errors=True)
    directory = home / "attempts" / order["attempt"]
    report: dict[str, Any]
    try:
        (directory / "work").mkdir(parents=True)
        _receive(home, directory / "split")
        threading.Thread(target=_send_heartbeats, args=(home,), daemon=True).start()
        report = _work(home, directory, order)
    except shuffle.FetchError as error:
        report = {"error": str(error), "unreachable": error.address}
    except (AttemptError, OSError) as error:
        report = {"error": str(error)}
    shutil.rmtree(directory, ignore_errors=True)
    _report(report)
    _send_heartbeats(home)


def _work(home: Path, directory: Path, order: dict[str, Any]) -> dict[str, Any]:
    recipe = Recipe(**order["recipe"])
    for file in (home / "files").iterdir():
        (directory / "work" / file.name).symlink_to(file)
    environment = {**os.environ, **order["environment"]}
    environment["PATH"] = f"{home / 'files'}:{environment.get('PATH', os.defpath)}"
    steps = Steps(recipe, directory, Programs(recipe, directory / "work", environment))
    if "sources" in order:
        output = steps.reduce(order["partition"], order["sources"])
    else:
        output = steps.map(directory / "split")
        if recipe.reducers:
            steps.keep(output, home / "maps" / order["attempt"])
            return {"counters": steps.counters()}
    with output.open("rb") as part:
        shutil.copyfileobj(part, sys.stdout.buffer)
    sys.stdout.buffer.flush()
    return {"counters": steps.counters(), "output_bytes": output.stat().st_size}


def _receive(home: Path, path: Path) -> None:
    with path.open("wb") as file:
        for chunk in unframed(sys.stdin.buffer):
            file.write(chunk)
            (home / "lease").touch()


def _report(message: dict[str, Any]) -> None:
    with _REPORTING:
        sys.stderr.write(json.dumps(message) + "\n")
        sys.stderr.flush()


def _send_heartbeats(home: Path) -> None:
    """Send heartbeats until the session ends, then terminate this process and its children."""
    with contextlib.suppress(OSError):
        while not select.select([sys.stdin], [], [], HEARTBEAT_S)[0]:
            (home / "lease").touch()
            _report({})
    os.killpg(0, signal.SIGKILL)
