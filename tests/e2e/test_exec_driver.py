"""The exec driver on a real agent, verified through the host's /proc, cgroups, mounts and files."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.dockerd import Docker
from nomadpy.demo.leftovers import is_alive
from tests.support.real_cluster import (
    Json,
    RealCluster,
    contained,
    control_groups,
    group,
    isolated,
    job,
    processes_in,
    real_cluster,
    shell,
)
from tests.support.safeguards import EXEC, lifted

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.rotating(2)]

NO_RETRIES = {
    "RestartPolicy": {"Attempts": 0, "Interval": 600_000_000_000, "Delay": 0, "Mode": "fail"},
    "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
}
COUNT = 'i=0; while true; do i=$((i+1)); echo "line $i"; sleep 0.05; done'
# The bitmask of the 13 default capabilities.
DEFAULT_CAPS = 0xA80405FB
CONFIGURATION = """
client {{
  options {{
    "ephemeral_disk.enforce" = "true"
  }}
  host_volume "data" {{
    path = "{folder}/data"
  }}
  host_volume "fixed" {{
    path      = "{folder}/fixed"
    read_only = true
  }}
  device "acme/null/one" {{
    device_nodes = ["/dev/null:/dev/acme"]
    ids          = ["n1"]
  }}
}}
plugin "exec" {{
  config {{
    pids_limit = 60
  }}
}}
"""


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Holds the host volumes."""
    directory = tmp_path_factory.mktemp("volumes")
    for name in ("data", "fixed"):
        (directory / name).mkdir()
        (directory / name).chmod(0o777)
    (directory / "fixed/text").write_text("of the host\n")
    return directory


@pytest.fixture(scope="module")
def cluster(directory: Path) -> Iterator[RealCluster]:
    """One server and one client, with the default exec driver settings except for a lower PID limit."""
    with real_cluster(
        servers=1,
        clients=1,
        client_extra=CONFIGURATION.format(folder=directory) + lifted(*EXEC, "logs.read_only"),
    ) as running:
        yield running


def main_process(alloc: Json) -> int:
    """The pid, on this machine, of the first process in the allocation's container."""

    def poll() -> int:
        for pid in processes_in({alloc["ID"]}):
            if status_of(pid).get("NSpid", "").split()[-1:] == ["1"]:
                return pid
        return 0

    return int(until(poll, seconds=10, what="the container's first process"))


def status_of(pid: int) -> dict[str, str]:
    """/proc/PID/status by name."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except FileNotFoundError, ProcessLookupError:
        return {}
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def limit(alloc: Json, *names: str) -> str:
    """Return the contents of the first of these files that exists in the allocation's cgroups (v1 or v2)."""
    for directory in control_groups({alloc["ID"]}):
        for name in names:
            if (directory / name).exists():
                return (directory / name).read_text().strip()
    raise AssertionError(f"{names} in no group of {alloc['ID']}")


def events(cluster: RealCluster, alloc: Json, task: str = "main") -> str:
    """Return the task's event messages."""
    state = cluster.alloc(alloc["ID"])["TaskStates"][task]
    return "\n".join(event["DisplayMessage"] for event in state["Events"])


def wait_event(cluster: RealCluster, alloc: Json, text: str, *, seconds: float = 20) -> str:
    """Wait until the task's events contain `text`, and return them."""

    def poll() -> str:
        messages = events(cluster, alloc)
        return messages if text in messages else ""

    return str(until(poll, seconds=seconds, what=f"{text!r} among the events"))


def assert_nothing_left(cluster: RealCluster, alloc: Json) -> None:
    """Check that no process, cgroup, mount or runtime state of the allocation's containers remains."""
    until(lambda: not control_groups({alloc["ID"]}), seconds=10, what="its cgroups to be removed")
    mounts = [m for m in Path("/proc/self/mounts").read_text().splitlines() if alloc["ID"] in m]
    # The secrets stay until the allocation is collected, as for every driver.
    assert all("/secrets" in mount for mount in mounts), mounts
    assert not list(cluster.shared(alloc).parent.glob(".nomadpy/*.oci"))


def test_a_task_has_its_own_namespaces_and_the_hosts_network(cluster: RealCluster) -> None:
    (alloc,) = cluster.run(job("spaces", group(isolated("ps ax; exec sleep 600"))))
    pid, agent = main_process(alloc), cluster.clients[0].pid

    def space(pid: int, kind: str) -> str:
        return os.readlink(f"/proc/{pid}/ns/{kind}")

    for kind in ("pid", "mnt", "ipc", "uts", "cgroup"):
        assert space(pid, kind) != space(agent, kind), kind
    assert space(pid, "net") == space(agent, "net")
    cluster.wait_log(alloc, "ps ax")
    assert str(agent) not in cluster.logs(alloc)
    cluster.stop_job("spaces")
    assert_nothing_left(cluster, alloc)


def test_host_modes_share_the_hosts_processes_and_memory(cluster: RealCluster) -> None:
    modes = {"pid_mode": "host", "ipc_mode": "host"}
    (alloc,) = cluster.run(job("modes", group(isolated("exec sleep 600", Config=modes))))
    (pid,) = until(lambda: processes_in({alloc["ID"]}), seconds=10, what="its process")
    for kind in ("pid", "ipc"):
        assert os.readlink(f"/proc/{pid}/ns/{kind}") == os.readlink(f"/proc/self/ns/{kind}")
    cluster.stop_job("modes")
    assert_nothing_left(cluster, alloc)


def test_a_task_joins_the_network_of_its_group(cluster: RealCluster) -> None:
    task_group = group(isolated("cat /proc/net/dev; exec sleep 600"), Networks=[{"Mode": "none"}])
    (alloc,) = cluster.run(job("alone", task_group))
    pid = main_process(alloc)
    assert os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net")
    devices = Path(f"/proc/{pid}/net/dev").read_text().splitlines()[2:]
    assert [line.split(":")[0].strip() for line in devices] == ["lo"]
    cluster.stop_job("alone")
    assert_nothing_left(cluster, alloc)


def test_host_programs_are_read_only_and_other_host_files_are_hidden(
    cluster: RealCluster,
) -> None:
    script = """
    touch /usr/mine /etc/mine; ls -d /root /home /var /srv
    for d in alloc/data local secrets tmp; do echo "$d" > /$d/mine; done
    echo done; exec sleep 600
    """
    (alloc,) = cluster.run(job("files", group(isolated(script))))
    cluster.wait_log(alloc, "done")
    stderr = cluster.logs(alloc, kind="stderr")
    assert stderr.count("Read-only file system") == 2
    assert stderr.count("No such file or directory") == 4
    home = cluster.shared(alloc).parent
    for name in ("alloc/data", "main/local", "main/secrets", "main/tmp"):
        created = home / name / "mine"
        assert created.read_text().strip() in name
        assert created.owner() == "nobody"
    cluster.stop_job("files")
    assert_nothing_left(cluster, alloc)


def test_a_task_runs_as_nobody_without_privileges_and_with_seccomp(cluster: RealCluster) -> None:
    (alloc,) = cluster.run(job("rights", group(isolated("exec sleep 600"))))
    facts = status_of(main_process(alloc))
    assert facts["Uid"].split() == ["65534"] * 4
    assert (facts["NoNewPrivs"], facts["Seccomp"]) == ("1", "2")
    assert int(facts["CapBnd"], 16) == DEFAULT_CAPS
    assert int(facts["CapEff"], 16) == 0
    cluster.stop_job("rights")


def test_root_in_a_task_lacks_host_privileges(cluster: RealCluster) -> None:
    script = """
    id -u; mount -t tmpfs x /tmp && echo MOUNTED; unshare -U true && echo USERSPACE
    echo 1 > /proc/sys/kernel/panic && echo SYSCTL; cat /dev/vda /dev/sda > /dev/null && echo DISK
    mknod /tmp/disk b 254 0 && head -c1 /tmp/disk && echo NODE
    echo done; exec sleep 600
    """
    (alloc,) = cluster.run(job("root", group(isolated(script, User="root"))))
    assert cluster.wait_log(alloc, "done") == "0\ndone\n"
    assert int(status_of(main_process(alloc))["CapEff"], 16) == DEFAULT_CAPS
    cluster.stop_job("root")


def test_capabilities_are_dropped_and_added_as_far_as_the_operator_allows(
    cluster: RealCluster,
) -> None:
    config = {"cap_drop": ["all"], "cap_add": ["net_bind_service"]}
    (alloc,) = cluster.run(job("caps", group(isolated("exec sleep 600", Config=config))))
    facts = status_of(main_process(alloc))
    assert int(facts["CapBnd"], 16) == int(facts["CapEff"], 16) == 1 << 10
    cluster.stop_job("caps")
    rejected = group(isolated("true", Config={"cap_add": ["sys_admin"]}), **NO_RETRIES)
    cluster.any_api.put("/v1/jobs", {"Job": job("more", rejected, kind="batch")})
    (alloc,) = cluster.wait_allocs("more", "failed", 1)
    assert "cap_add: sys_admin not allowed on this node" in events(cluster, alloc)


def test_the_jobs_limits_are_applied(cluster: RealCluster) -> None:
    task = isolated("exec sleep 600", Resources={"CPU": 200, "MemoryMB": 48})
    (alloc,) = cluster.run(job("limits", group(task)))
    assert limit(alloc, "memory.limit_in_bytes", "memory.max") == str(48 << 20)
    assert limit(alloc, "pids.max") == "60"
    assert limit(alloc, "cpu.shares", "cpu.weight") in ("200", "8")
    cluster.stop_job("limits")


def test_an_oom_kill_reports_the_limit_and_the_peak(cluster: RealCluster) -> None:
    (neighbor,) = cluster.run(job("neighbor-memory", group(isolated("exec sleep 600"))))
    pid, agent = main_process(neighbor), cluster.clients[0].pid
    eat = "x=0123456789abcdef; while true; do x=$x$x; done"
    task = isolated(eat, Resources={"CPU": 20, "MemoryMB": 24})
    cluster.any_api.put("/v1/jobs", {"Job": job("eater", group(task, **NO_RETRIES), kind="batch")})
    (alloc,) = cluster.wait_allocs("eater", "failed", 1)
    messages = events(cluster, alloc)
    assert "OOM Killed" in messages
    assert "memory limit of 24 MiB (peak: 24 MiB)" in messages
    assert "raise `memory`" in messages
    assert is_alive(pid)
    assert cluster.clients[0].pid == agent
    assert_nothing_left(cluster, alloc)
    cluster.stop_job("neighbor-memory")


def test_a_run_fails_with_a_child_that_was_killed_for_memory(cluster: RealCluster) -> None:
    eat = "(x=0123456789abcdef; while true; do x=$x$x; done); exit 0"
    task = isolated(eat, Resources={"CPU": 20, "MemoryMB": 24})
    cluster.any_api.put("/v1/jobs", {"Job": job("parent", group(task, **NO_RETRIES), kind="batch")})
    cluster.wait_allocs("parent", "failed", 1)
    run = cluster.any_api.get("/v1/run/parent?wait=5s")
    assert (run["State"], run["ExitCode"]) == ("failed", None)
    assert "code 0, but a process ran out of memory" in run["Reason"]
    tolerant = job("tolerant", group(task, **NO_RETRIES), kind="batch")
    cluster.any_api.put("/v1/jobs", {"Job": tolerant | {"Meta": {"nomadpy_tolerate_oom": "true"}}})
    cluster.wait_allocs("tolerant", "complete", 1)
    run = cluster.any_api.get("/v1/run/tolerant?wait=5s")
    assert run["State"] == "succeeded"
    assert "at the limit of 24 MiB" in run["Instances"][0]["Tasks"][0]["MemoryProblem"]


def test_hitting_the_pid_limit_emits_an_event_while_the_task_runs(
    cluster: RealCluster,
) -> None:
    (neighbor,) = cluster.run(job("neighbor-forks", group(isolated("exec sleep 600"))))
    pid = main_process(neighbor)
    bomb = "f() { f | f & }; trap '' TERM INT; while true; do f 2>/dev/null; sleep 0.01; done"
    (alloc,) = cluster.run(job("forks", group(isolated(f"bash -c '{bomb}' & wait"))))
    messages = wait_event(cluster, alloc, "limit of 60 processes and threads")
    assert "pids_limit" in messages
    assert len(processes_in({alloc["ID"]})) <= 60
    assert is_alive(pid)
    cluster.stop_job("forks")
    assert_nothing_left(cluster, alloc)
    cluster.stop_job("neighbor-forks")


@pytest.mark.parametrize("task", [isolated, shell])
def test_exceeding_the_disk_limit_fails_the_allocation(cluster: RealCluster, task: object) -> None:
    assert callable(task)
    fill = "head -c 50M /dev/zero > $NOMAD_ALLOC_DIR/data/big; exec sleep 600"
    name = f"disk-{task.__name__}"
    task_group = group(task(fill), EphemeralDisk={"SizeMB": 40}, **NO_RETRIES)
    cluster.any_api.put("/v1/jobs", {"Job": job(name, task_group, kind="batch")})
    # If other processes free as much space at the same time, only the per-minute scan detects it.
    (alloc,) = cluster.wait_allocs(name, "failed", 1, seconds=100)
    messages = events(cluster, alloc)
    assert "MiB of disk, but its limit is 40 MiB" in messages
    assert "`ephemeral_disk`" in messages


def test_volumes_and_devices_are_in_the_container(cluster: RealCluster, directory: Path) -> None:
    script = """
    cat /srv/fixed/text; echo x > /srv/fixed/mine; echo written > /srv/data/mine
    echo gone > /dev/acme && ls -l /dev/acme; echo done; exec sleep 600
    """
    mounts = [{"Volume": name, "Destination": f"/srv/{name}"} for name in ("data", "fixed")]
    resources = {"CPU": 20, "MemoryMB": 32, "Devices": [{"Name": "acme/null/one", "Count": 1}]}
    task_group = group(
        isolated(script, VolumeMounts=mounts, Resources=resources),
        Volumes={
            name: {"Type": "host", "Source": name, "ReadOnly": name == "fixed"}
            for name in ("data", "fixed")
        },
    )
    (alloc,) = cluster.run(job("volumes", task_group))
    output = cluster.wait_log(alloc, "done")
    assert output.startswith("of the host\ncrw")
    assert "Read-only file system" in cluster.logs(alloc, kind="stderr")
    assert (directory / "data/mine").read_text() == "written\n"
    assert [file.name for file in (directory / "fixed").iterdir()] == ["text"]
    cluster.stop_job("volumes")
    assert_nothing_left(cluster, alloc)
    assert (directory / "data/mine").exists()


def test_a_task_outlives_a_killed_agent_with_every_line_and_its_exit_code(
    cluster: RealCluster,
) -> None:
    # Unique per attempt, because a failed batch job does not run again.
    name = f"survivor-{time.time_ns()}"
    script = f"({COUNT}) & while [ ! -e /alloc/data/go ]; do sleep 0.05; done; exit 7"
    cluster.any_api.put(
        "/v1/jobs", {"Job": job(name, group(isolated(script), **NO_RETRIES), kind="batch")}
    )
    (alloc,) = cluster.wait_allocs(name, "running", 1)
    cluster.wait_log(alloc, "line 1\n")
    pid, agent = main_process(alloc), cluster.clients[0]
    agent.kill()
    time.sleep(0.5)
    assert is_alive(pid)
    agent.start()
    cluster.wait_nodes(1)
    assert main_process(alloc) == pid
    (cluster.shared(alloc) / "data/go").touch()
    cluster.wait_allocs(name, "failed", 1)
    assert "Exit Code: 7" in events(cluster, alloc)
    lines = [int(line.split()[1]) for line in cluster.logs(alloc).splitlines()]
    assert lines == list(range(1, len(lines) + 1))
    assert_nothing_left(cluster, alloc)


def test_a_container_whose_supervisor_dies_ends_with_a_reason(cluster: RealCluster) -> None:
    task_group = group(isolated("exec sleep 600"), **NO_RETRIES)
    cluster.any_api.put("/v1/jobs", {"Job": job("orphan", task_group, kind="batch")})
    (alloc,) = cluster.wait_allocs("orphan", "running", 1)
    pid = main_process(alloc)
    os.kill(int(status_of(pid)["PPid"]), signal.SIGKILL)
    cluster.wait_allocs("orphan", "failed", 1)
    assert "supervisor died" in events(cluster, alloc)
    assert not is_alive(pid)
    assert_nothing_left(cluster, alloc)


def test_exec_signals_and_statistics_reach_the_container(cluster: RealCluster) -> None:
    script = "trap 'echo hup' HUP; echo up; while true; do sleep 0.05; done"
    (alloc,) = cluster.run(job("talk", group(isolated(script, Config={"work_dir": "/local"}))))
    cluster.wait_log(alloc, "up")
    command = ("alloc", "exec", "-i=false", "-t=false", alloc["ID"])
    output = cluster.command(
        cluster.servers[0], *command, "/bin/sh", "-c", "id -un; pwd; cat /proc/1/comm"
    )
    assert output == "nobody\n/local\nsh\n"
    terminal = subprocess.run(
        [sys.executable, "-m", "nomadpy", "alloc", "exec", "-i", "-t", alloc["ID"], "tty"],
        env={**os.environ, **cluster.environment(cluster.servers[0])},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert "/dev/pts/" in terminal.stdout, terminal
    cluster.command(cluster.servers[0], "alloc", "signal", "-s", "SIGHUP", alloc["ID"])
    cluster.wait_log(alloc, "hup")
    usage = cluster.any_api.get(f"/v1/client/allocation/{alloc['ID']}/stats")
    assert usage["ResourceUsage"]["MemoryStats"]["RSS"] > 100_000
    cluster.stop_job("talk")
    assert_nothing_left(cluster, alloc)


def test_a_program_without_signal_handlers_stops_immediately(cluster: RealCluster) -> None:
    """The kernel withholds signals from the first process of a namespace, which would cost the whole kill_timeout."""
    task = isolated("exec sleep 600", KillTimeout=20_000_000_000)
    (alloc,) = cluster.run(job("deaf", group(task)))
    main_process(alloc)
    cluster.stop_job("deaf", seconds=10)
    assert_nothing_left(cluster, alloc)


def test_a_start_that_fails_names_the_program_and_leaves_nothing(cluster: RealCluster) -> None:
    task = isolated("", Config={"command": "no-such-program", "args": []})
    cluster.any_api.put("/v1/jobs", {"Job": job("absent", group(task, **NO_RETRIES), kind="batch")})
    (alloc,) = cluster.wait_allocs("absent", "failed", 1)
    assert "no-such-program" in events(cluster, alloc)
    assert_nothing_left(cluster, alloc)


# -- rejected by default -----------------------------------------------------------------------------------

DEFAULT_CONFIG = """
plugin "raw_exec" {
  config {
    enabled = false
  }
}
plugin "docker" {
  config {
    volumes {
      enabled = false
    }
  }
}
"""
ESCAPE_ATTEMPTS = {
    "privileged": {"privileged": True},
    "pids": {"pid_mode": "host"},
    "ipc": {"ipc_mode": "host"},
    "device": {"devices": [{"host_path": "/dev/null"}]},
    "capability": {"cap_add": ["sys_admin"]},
    "bind": {"mount": [{"type": "bind", "source": "/etc", "target": "/x"}]},
    "socket": {"volumes": ["/var/run/docker.sock:/docker.sock"]},
}


@pytest.fixture(scope="module")
def default_cluster(docker: Docker) -> Iterator[RealCluster]:
    """A client on which the operator has allowed nothing."""
    with real_cluster(docker, servers=1, clients=1, client_extra=DEFAULT_CONFIG) as running:
        yield running


def test_host_access_options_are_rejected_by_name(default_cluster: RealCluster, image: str) -> None:
    groups = [
        group(contained(image, "echo OUT", Config=config), name=name, **NO_RETRIES)
        for name, config in ESCAPE_ATTEMPTS.items()
    ]
    # A link within the task's own directory that leads out of it.
    first = contained(image, "ln -s /etc /alloc/data/out", name="link")
    follower = contained(image, "ls /x", Config={"volumes": ["../alloc/data/out:/x"]})
    first["Lifecycle"] = {"Hook": "prestart"}
    groups.append(group(first, follower, name="symlink", **NO_RETRIES))
    default_cluster.any_api.put("/v1/jobs", {"Job": job("out", *groups, kind="batch")})
    failed = default_cluster.wait_allocs("out", "failed", len(groups))
    reasons = {alloc["TaskGroup"]: events(default_cluster, alloc) for alloc in failed}
    expected = {
        "privileged": "privileged mode is disabled",
        "pids": "pid_mode 'host'",
        "ipc": "ipc_mode 'host'",
        "device": "allow_privileged",
        "capability": "sys_admin",
        "bind": "volumes are not enabled",
        "socket": "volumes are not enabled",
        "symlink": "volumes are not enabled",
    }
    for name, reason in expected.items():
        assert reason in reasons[name], reasons[name]


def test_exec_is_available_by_default_and_raw_exec_is_not(default_cluster: RealCluster) -> None:
    default_cluster.any_api.put("/v1/jobs", {"Job": job("plain", group(shell("sleep 600")))})

    def placement_failure() -> str:
        evaluations = default_cluster.any_api.get("/v1/job/plain/evaluations")
        return next((str(e["FailedTGAllocs"]) for e in evaluations if e.get("FailedTGAllocs")), "")

    assert "missing drivers" in until(placement_failure, seconds=10, what="a failed placement")
    assert default_cluster.allocs("plain") == []
    default_cluster.run(job("boxed", group(isolated("exec sleep 600"))))
    default_cluster.stop_job("boxed")
