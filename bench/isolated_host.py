"""Run a module on a host of its own: new network, mount and PID namespaces. Needs root.

The host has no route out, and its empty /run hides this machine's Docker. Its processes end with the module.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

_INSIDE = "NOMADPY_BENCH_HOST"
ADDRESS = "192.168.77.2"
_BOOT = f"""
mount -t tmpfs tmpfs /run
mkdir -p /var/lib/cni
mount -t tmpfs tmpfs /var/lib/cni
ip link add eth0 type veth peer name peer0
ip address add {ADDRESS}/24 dev eth0
for link in lo eth0 peer0; do ip link set $link up; done
ip route add default dev eth0
"$0" -m "$@"
"""


def run_module(module: str, *arguments: str) -> str:
    """Return the module's output. Raises RuntimeError."""
    return run(_command(module, *arguments), _environment()).stdout


def rerun_inside(module: str) -> None:
    """Run the calling module again on a new host, with a temporary TMPDIR, and exit with its status. Returns only there."""
    if os.environ.get(_INSIDE) and is_inside():
        return
    with tempfile.TemporaryDirectory(prefix="nomadpy-bench-") as directory:
        Path(directory).chmod(0o755)
        env = _environment() | {"TMPDIR": directory, _INSIDE: "1", "PYTHONUNBUFFERED": "1"}
        command = _command(module, *sys.argv[1:])
        raise SystemExit(subprocess.call(command, env=env, cwd=Path(__file__).parents[1]))


def init_cluster(data_dir: Path, nomadpy: str = f"{sys.prefix}/bin/nomadpy") -> None:
    """Run `cluster init` on the isolated host, and point this process's environment at it."""
    run([nomadpy, "cluster", "init", "-no-service", f"-data-dir={data_dir}"])
    words = shlex.split((data_dir / "config/admin.env").read_text(), comments=True)
    os.environ.update(dict(word.split("=", 1) for word in words if "=" in word))


def _command(module: str, *arguments: str) -> list[str]:
    unshare = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
    return [*unshare, "sh", "-ec", _BOOT, sys.executable, module, *arguments]


def _environment() -> dict[str, str]:
    return {
        "PATH": os.environ["PATH"],
        "HOME": "/run",
        "AWS_EC2_METADATA_DISABLED": "true",
        # Without a terminal, `up` would also wait for its release's verdict.
        "NOMADPY_MONITOR": "false",
    }


def is_inside() -> bool:
    """Whether this process is the first of its PID namespace, or a child of the first."""
    return 1 in (os.getpid(), os.getppid())


def run(command: list[str], env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run a command in the repository. Raises RuntimeError with its errors, without PYTHONVERBOSE's lines."""
    root = Path(__file__).parents[1]
    done = subprocess.run(command, env=env, cwd=root, capture_output=True, text=True, check=False)
    if done.returncode:
        errors = re.sub(r"(?m)^(#|import) .*\n", "", done.stderr)
        raise RuntimeError(f"{command[0]} failed on the isolated host:\n{errors[-3000:]}")
    return done
