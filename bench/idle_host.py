"""Count the modules and processes of a host that ran `cluster init` and has no jobs. Needs root.

The host has its own network, mount and PID namespaces, so this machine's Docker and other processes do not count. Neither
does the standard library, which differs between Python versions.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

import psutil

_DATA = Path("/run/data")
_IDLE_S = 3.0
_BOOT = """
mount -t tmpfs tmpfs /run
ip link add eth0 type veth peer name peer0
ip address add 192.168.77.2/24 dev eth0
for link in lo eth0 peer0; do ip link set $link up; done
ip route add default dev eth0
"$0" -m bench.idle_host
"""


def measure() -> dict[str, list[str]]:
    """Return what each budget counts: module names or command lines. Raises RuntimeError."""
    unshare = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
    env = {"PATH": os.environ["PATH"], "HOME": "/run", "AWS_EC2_METADATA_DISABLED": "true"}
    return json.loads(_run([*unshare, "sh", "-ec", _BOOT, sys.executable], env).stdout)


def _run(command: list[str], env: dict[str, str]) -> subprocess.CompletedProcess[str]:
    root = Path(__file__).parents[1]
    done = subprocess.run(command, env=env, cwd=root, capture_output=True, text=True, check=False)
    if done.returncode:
        errors = re.sub(r"(?m)^(#|import) .*\n", "", done.stderr)
        raise RuntimeError(f"the idle host failed:\n{errors[-3000:]}")
    return done


def _nomadpy(arguments: str) -> subprocess.CompletedProcess[str]:
    login = _DATA / "config/admin.env"
    script = f'[ ! -f {login} ] || . {login}; exec "$0" -m nomadpy {arguments}'
    return _run(["sh", "-c", script, sys.executable], os.environ | {"PYTHONVERBOSE": "1"})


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
    if 1 not in (os.getpid(), os.getppid()):
        raise SystemExit("Run `./run bench counts --budgets` instead.")
    print(json.dumps(_measure_inside()))
