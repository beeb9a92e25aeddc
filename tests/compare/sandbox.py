"""Run probes against one program, in namespaces that look the same on every machine.

The sandbox has its own network (no route out), host name, /etc/hosts, /etc/resolv.conf, /run and Docker daemon. It is
also a PID namespace, so nothing that a probe starts outlives it. Needs root.
"""

import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nomadpy.agent.drivers.supervisor.process import remove_cgroups
from nomadpy.demo.leftovers import allocations_below, control_groups
from tests.compare.agent import NODE_IP, PAUSE_IMAGE, Agent
from tests.compare.registry import Observations, Probe, flattened, select
from tests.support.docker_daemon import PrivateDocker, import_image

ROOT = Path(__file__).parents[2]
CRASHED = "probe crashed"
"""The only observation of a probe that raised an exception."""
TIMEOUT_S = 1200
_HOST_FILES = {
    "/etc/hosts": "127.0.0.1 localhost\n192.0.2.7 from-the-host\n",
    "/etc/resolv.conf": "nameserver 192.0.2.53\nsearch host.example\noptions ndots:2\n",
}


def observe(program: Sequence[str], probes: Sequence[Probe]) -> dict[str, Observations]:
    """Return the observations of each probe, by its name. program: the command line of Nomad or nomadpy."""
    request = {"program": list(program), "probes": [probe.name for probe in probes]}
    return run_module("tests.compare.sandbox", request)


def run_module(module: str, request: dict, timeout_s: float = TIMEOUT_S) -> dict:
    """Run a module that calls `serve` in a new sandbox, and return its result."""
    if os.geteuid() != 0:
        raise PermissionError("the comparison creates namespaces and containers: run it as root")
    # Not pytest's directory: the paths of Unix sockets must be short.
    directory = Path(tempfile.mkdtemp(prefix="compare-", dir="/tmp"))
    directory.chmod(0o755)
    (directory / "request.json").write_text(json.dumps(request))
    namespaces = ["--net", "--uts", "--mount", "--pid", "--mount-proc", "--kill-child"]
    try:
        subprocess.run(
            ["unshare", *namespaces, sys.executable, "-m", module, str(directory)],
            env=os.environ | {"PYTHONPATH": str(ROOT)},
            check=True,
            timeout=timeout_s,
        )
        return json.loads((directory / "observations.json").read_text())
    finally:
        remove_cgroups([str(group) for group in control_groups(allocations_below(directory))])
        shutil.rmtree(directory)


def _prepare_host(directory: Path) -> None:
    def run(line: str) -> None:
        subprocess.run(line.split(), check=True)

    # Nomad and Docker share network namespaces through mounts.
    run("mount --make-rshared /")
    run("mount -t tmpfs -o mode=755 tmpfs /run")
    Path("/var/lib/cni").mkdir(exist_ok=True)
    run("mount -t tmpfs tmpfs /var/lib/cni")
    for path, text in _HOST_FILES.items():
        # It may be a link into /run, which is now empty.
        target = Path(path).resolve()
        if not target.exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            target.touch()
        (directory / target.name).write_text(text)
        run(f"mount --bind {directory / target.name} {target}")
    Path("/proc/sys/kernel/hostname").write_text("probe-host")
    run("ip link set lo up")
    run("ip link add eth0 type veth peer name dead-end")
    run(f"ip address add {NODE_IP}/24 dev eth0")
    run("ip link set eth0 addrgenmode none")
    run("ip link set eth0 up")
    run("ip link set dead-end up")
    os.umask(0o022)


def _run_probe(agent: Agent, probe: Probe) -> Observations:
    try:
        observed = flattened(probe.function(agent, *probe.arguments))
        return json.loads(json.dumps(observed)) or {CRASHED: "it observed nothing"}
    except Exception:
        return {CRASHED: traceback.format_exc()}
    finally:
        agent.probe_finished()


def _run_together(agent: Agent, probes: Sequence[Probe]) -> dict[str, Observations]:
    agent.start()
    try:
        with ThreadPoolExecutor(len(probes)) as pool:
            running = {probe.name: pool.submit(_run_probe, agent, probe) for probe in probes}
        return {name: future.result() for name, future in running.items()}
    finally:
        agent.close()


def _main(directory: Path, request: dict) -> dict:
    probes = sorted(
        (probe for probe in select() if probe.name in request["probes"]),
        key=lambda probe: probe.config,
    )
    docker, observations = PrivateDocker(), {}
    try:
        docker.start()
        import_image(docker.socket)
        import_image(
            docker.socket,
            PAUSE_IMAGE,
            command=["/bin/sh", "-c", "trap exit TERM; sleep 9999 & wait"],
        )
        for number, (config, group) in enumerate(
            itertools.groupby(probes, lambda probe: probe.config)
        ):
            batch = list(group)
            agent = Agent(
                request["program"], directory / str(number), docker.endpoint, config, len(batch)
            )
            observations |= _run_together(agent, batch)
    finally:
        docker.remove()
    return observations


def serve(main: Callable[[Path, dict], dict]) -> int:
    """Act as PID 1, which must reap orphans: an agent waits for tasks and helpers of its predecessor to disappear."""
    directory = Path(sys.argv[1])
    child = os.fork()
    if child == 0:
        _prepare_host(directory)
        result = main(directory, json.loads((directory / "request.json").read_text()))
        (directory / "observations.json").write_text(json.dumps(result))
        return 0
    while True:
        pid, status = os.wait()
        if pid == child:
            return os.waitstatus_to_exitcode(status)


if __name__ == "__main__":
    sys.exit(serve(_main))
