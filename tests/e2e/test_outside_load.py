"""Three hosts with little memory, one of which runs a large process outside the cluster.

Each host is a memory cgroup, and lxcfs gives its agent the /proc/meminfo of that cgroup, as in a system container.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.agent.drivers.isolation.cgroups import detect
from nomadpy.demo.client import until
from nomadpy.models.nodes.outside_load import OUTSIDE_LOAD_ATTRIBUTE, parse_load
from tests.support.private_hosts import unpacked_packages
from tests.support.real_cluster import Json, RealCluster, group, job, on_node, shell

pytestmark = [pytest.mark.real_time, pytest.mark.long]

HOST_MB, OUTSIDE_MB, TASK_MB = 1024, 550, 450
BUSY = "client-1"
_HOLD = "import time; held = b'x' * ({} << 20); print('holding', flush=True); time.sleep(900)"
_ENTER = 'echo $$ > "$1/cgroup.procs"; mount --bind "$2" /proc/meminfo; shift 2; exec "$@"'


class CappedCluster(RealCluster):
    """One server, and three clients on memory-capped hosts."""

    def __init__(self, folder: Path, cgroup: Path) -> None:
        # The hosts share this machine's CPU and disk, so they offer too little of those for other programs to matter.
        extra = "client {\n  disk_total_mb = 1000\n  cpu_total_compute = 2000\n  reserved {\n    cpu = 1850\n  }\n}\n"
        super().__init__(folder, None, servers=1, clients=3, client_extra=extra)
        self.cgroup = cgroup
        self.helpers: list[subprocess.Popen[bytes]] = []

    def boot(self) -> None:
        packages = unpacked_packages("lxcfs", "lxcfs libfuse3-3") / "usr"
        libraries = [str(path.parent) for path in packages.rglob("lib*.so*")]
        (self.folder / "lxcfs").mkdir()
        command = [packages / "bin/lxcfs", "-f", "-p", self.folder / "pid", self.folder / "lxcfs"]
        environment = {**os.environ, "LD_LIBRARY_PATH": ":".join(libraries)}
        self.helpers.append(subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL))
        until((self.folder / "lxcfs/proc/meminfo").exists, seconds=20, what="lxcfs")
        self.servers[0].start()
        for client in self.clients:
            (self.cgroup / client.name).mkdir(parents=True)
            (self.cgroup / client.name / "memory.limit_in_bytes").write_text(str(HOST_MB << 20))
            (self.cgroup / client.name / "memory.swappiness").write_text("0")
            with client.log_file.open("ab") as log:
                agent = ["-m", "nomadpy", "agent", "-config", str(client.config_file)]
                client.process = self.python_on(client.name, *agent, stdout=log, stderr=log)
        self.wait_leader(seconds=60)
        self.wait_nodes(3, seconds=90)

    def python_on(self, host: str, *arguments: str, **options) -> subprocess.Popen[bytes]:
        enter = ["sh", "-ec", _ENTER, "-", self.cgroup / host, self.folder / "lxcfs/proc/meminfo"]
        command = ["unshare", "--mount", *enter, sys.executable, *arguments]
        return subprocess.Popen(command, cwd=self.folder, start_new_session=True, **options)

    def node(self, name: str) -> Json:
        (stub,) = (row for row in self.any_api.get("/v1/nodes") if row["Name"] == name)
        return self.any_api.get(f"/v1/node/{stub['ID']}")

    def outside_mb(self, name: str) -> int:
        return parse_load(self.node(name)["Attributes"].get(OUTSIDE_LOAD_ATTRIBUTE, "")).memory

    def cli(self, *words: str) -> str:
        output = self.command(self.servers[0], *words)
        print(f"$ nomadpy {' '.join(words)}\n{output}")
        return output

    def remove(self) -> None:
        self.stop()
        for helper in reversed(self.helpers):
            helper.terminate()
            helper.communicate(timeout=20)
        super().remove()
        for directory, _, _ in os.walk(self.cgroup, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(directory)


@pytest.fixture
def cluster() -> Iterator[CappedCluster]:
    hierarchies = detect()
    if "memory" not in hierarchies.legacy:
        pytest.skip("only on cgroup v1 do a client's tasks stay within its own memory cgroup")
    folder = Path(tempfile.mkdtemp(prefix="nomadpy-e2e-"))
    cgroup = Path(hierarchies.legacy["memory"] + hierarchies.own["memory"], folder.name)
    started = CappedCluster(folder, cgroup)
    try:
        started.prepare()
        started.boot()
        yield started
    finally:
        started.remove()


def workload(name: str, count: int, held_mb: int = TASK_MB, reserved_mb: int = 600) -> Json:
    """Only one fits on a host. It volunteers for the kernel's OOM killer, which would otherwise pick the outside process."""
    script = (
        f'echo 1000 > /proc/self/oom_score_adj; exec {sys.executable} -c "{_HOLD.format(held_mb)}"'
    )
    task = shell(script, Resources={"CPU": 20, "MemoryMB": reserved_mb})
    once = {"Attempts": 0, "Mode": "fail"}
    never = {"Attempts": 0, "Unlimited": False}
    return job(name, group(task, count=count, RestartPolicy=once, ReschedulePolicy=never))


def test_workload_is_killed_next_to_outside_load_only_if_the_scheduler_ignores_it(
    cluster: CappedCluster,
) -> None:
    # Bin packing goes to the fullest node, so this makes the busy host its first choice.
    anchor = job("anchor", group(shell("exec sleep 900")), Constraints=[on_node(BUSY)])
    cluster.run(anchor)
    outside = cluster.python_on(BUSY, "-c", _HOLD.format(OUTSIDE_MB), stdout=subprocess.PIPE)
    cluster.helpers.append(outside)
    # The page cache fills the rest of another host.
    fill = f"f = open('{cluster.folder}/cache', 'wb')\nfor _ in range({HOST_MB}): f.write(bytes(1 << 20))"
    assert cluster.python_on("client-2", "-c", fill).wait() == 0
    until(lambda: cluster.outside_mb(BUSY) > OUTSIDE_MB, seconds=150, what="the outside load")
    assert cluster.outside_mb("client-2") < HOST_MB / 4

    cluster.cli("operator", "scheduler", "set-config", "-ignore-outside-load=true")
    cluster.any_api.put("/v1/jobs", {"Job": workload("ignoring", 2)})
    (failed,) = cluster.wait_allocs("ignoring", "failed", 1, seconds=90)
    assert failed["NodeName"] == BUSY
    events = failed["TaskStates"]["main"]["Events"]
    assert any(event["Details"].get("oom_killed") == "true" for event in events), events
    cluster.stop_job("ignoring")

    cluster.cli("operator", "scheduler", "set-config", "-ignore-outside-load=false")
    allocs = cluster.run(workload("avoiding", 2))
    assert sorted(alloc["NodeName"] for alloc in allocs) == ["client-2", "client-3"]
    for alloc in allocs:
        cluster.wait_log(alloc, "holding", seconds=60)

    # Now only the busy host has unreserved room.
    spec = cluster.folder / "last.json"
    spec.write_text(json.dumps({"Job": workload("last", 1, held_mb=1)}))
    assert f"{BUSY} lacks free memory" in cluster.cli("job", "run", "-json", str(spec))
    assert f"{BUSY} lacks free memory" in cluster.cli("job", "explain", "last")
    until(
        lambda: any(row.get("Pressure") for row in cluster.any_api.get("/v1/nodes")),
        seconds=150,
        what="the overload",
    )
    assert "under pressure: memory overloaded" in cluster.cli("node", "status")

    # After a minute, the tasks have not been mistaken for outside load, and have not been killed.
    assert max(map(cluster.outside_mb, ("client-2", "client-3"))) < HOST_MB / 4
    status = cluster.cli("node", "status", allocs[0]["NodeID"])
    used_mb = float(re.search(r"Memory +1.0 GiB +600.0 MiB +([\d.]+) MiB", status)[1])
    assert TASK_MB <= used_mb < TASK_MB + 50
    assert [alloc["ClientStatus"] for alloc in cluster.allocs("avoiding")] == ["running"] * 2

    cluster.stop_job("avoiding")
    assert "goal: relieve" in cluster.cli("rebalance", "-run")
    until(
        lambda: {a["NodeName"] for a in cluster.allocs("last", status="running")} - {BUSY},
        seconds=60,
        what="the move",
    )
    assert outside.poll() is None
