"""Count the modules and processes of a host that ran `cluster init` and has no jobs. Needs root.

The host has its own network, mount and PID namespaces, so this machine's Docker and other processes do not count. Neither
does the standard library, which differs between Python versions.
"""

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

import psutil

from bench import isolated_host

_DATA = Path("/run/data")
_IDLE_S = 3.0


def measure() -> dict[str, list[str]]:
    """Return what each budget counts: module names or command lines. Raises RuntimeError."""
    return json.loads(isolated_host.run_module("bench.idle_host"))


def _nomadpy(arguments: str) -> subprocess.CompletedProcess[str]:
    login = _DATA / "config/admin.env"
    script = f'[ ! -f {login} ] || . {login}; exec "$0" -m nomadpy {arguments}'
    return isolated_host.run(
        ["sh", "-c", script, sys.executable], os.environ | {"PYTHONVERBOSE": "1"}
    )


def _imports(verbose_output: str) -> list[str]:
    names = set(re.findall(r"^import '([a-zA-Z][\w.]*)'", verbose_output, re.MULTILINE))
    standard = {*sys.stdlib_module_names, "sitecustomize", "apport_python_hook"}
    return sorted(name for name in names if name.partition(".")[0] not in standard)


def _long_running_processes() -> list[str]:
    """Leave out short-lived processes, such as the agent's fingerprint commands."""
    time.sleep(_IDLE_S)
    earlier = set(psutil.pids()) - {1, os.getpid()}
    time.sleep(_IDLE_S)
    commands = (p.info["cmdline"] for p in psutil.process_iter(["cmdline"]) if p.pid in earlier)
    return [" ".join(command) for command in commands if command]


def _measure_inside() -> dict[str, list[str]]:
    _nomadpy(f"cluster init -no-service -data-dir {_DATA}")
    # The cluster network then runs whether or not the kernel has WireGuard.
    _nomadpy("network enable -allow-unencrypted")
    cli = _imports(_nomadpy("job status").stderr)
    processes = _long_running_processes()
    agent = _imports((_DATA / "agent.log").read_text())
    return {
        "modules.agent": [name for name in agent if name.startswith("nomadpy")],
        "modules.agent_libraries": [name for name in agent if not name.startswith("nomadpy")],
        "modules.job_status": cli,
        "processes.idle_host": processes,
    }


if __name__ == "__main__":
    if not isolated_host.is_inside():
        raise SystemExit("Run `./run bench counts --budgets` instead.")
    print(json.dumps(_measure_inside()))
