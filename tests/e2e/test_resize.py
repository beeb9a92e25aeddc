"""Real tasks are resized in place. Their limits are read from the kernel, not from the agent."""

import glob
import re
import subprocess
from pathlib import Path

import pytest
from jepsen_style.fixtures.libraries import shared_libraries

from nomadpy.agent.drivers.shutdown import TaskNotes
from tests.support import real_cluster as jobs
from tests.support.compose_site import App, compose_site
from tests.support.docker_daemon import IMAGE
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

MIB = 1024 * 1024
HOLDER = (
    "dd if=/dev/zero of=/dev/shm/held bs=1M count=40; trap 'rm /dev/shm/held' USR1;"
    " echo holding; while :; do sleep 0.2; done"
)


def kernel_value(pid, controller, v1_name, v2_name):
    """Read a file of a process's cgroup."""
    rows = [line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines()]
    for _, controllers, path in rows:
        if controller in controllers.split(","):
            return int(Path(f"/sys/fs/cgroup/{controller}{path}", v1_name).read_text())
    return int(Path(f"/sys/fs/cgroup{rows[-1][2]}", v2_name).read_text().split()[0])


def limit_mb(pid):
    return kernel_value(pid, "memory", "memory.limit_in_bytes", "memory.max") // MIB


def cpu_weight(pid):
    return kernel_value(pid, "cpu", "cpu.shares", "cpu.weight")


def main_pid(cluster, alloc):
    if alloc["JobID"] == "docker":
        return cluster.container(alloc)["State"]["Pid"]
    return TaskNotes.of(str(cluster.shared(alloc)), "main", 1).read().pid


@pytest.fixture(scope="module")
def cluster(docker):
    with jobs.real_cluster(docker, servers=1, clients=1) as started:
        yield started


@pytest.mark.parametrize("driver", ["exec", "docker"])
def test_a_task_grows_and_shrinks_across_agent_restarts(cluster, image, driver):
    def sized(cpu, memory_mb):
        resources = {"CPU": cpu, "MemoryMB": memory_mb, "Resize": "in-place"}
        if driver == "exec":
            return jobs.job(driver, jobs.group(jobs.isolated(HOLDER, Resources=resources)))
        return jobs.job(driver, jobs.group(jobs.contained(image, HOLDER, Resources=resources)))

    def state():
        return cluster.alloc(alloc["ID"])["TaskStates"]["main"]

    def reserved_mb():
        return cluster.alloc(alloc["ID"])["AllocatedResources"]["Tasks"]["main"]["Memory"][
            "MemoryMB"
        ]

    def pending_events():
        return [event for event in state()["Events"] if event["Type"] == "Resize Pending"]

    api, agent = cluster.any_api, cluster.clients[0]
    (alloc,) = cluster.run(sized(200, 64))
    cluster.wait_log(alloc, "holding")
    pid = main_pid(cluster, alloc)
    weight = cpu_weight(pid)
    assert limit_mb(pid) == 64

    agent.kill()
    api.put("/v1/jobs", {"Job": sized(800, 128)})
    wait(lambda: reserved_mb() == 128, "the larger reservation")
    agent.start()
    wait(lambda: limit_mb(pid) == 128, "the larger limit")
    wait(lambda: cpu_weight(pid) > 3.5 * weight, "the larger weight")

    api.put("/v1/jobs", {"Job": sized(200, 32)})
    assert re.search(r"it uses 4\d MiB", wait(pending_events, "a warning")[0]["DisplayMessage"])
    assert cpu_weight(pid) == weight
    agent.kill()
    agent.start()
    wait(lambda: len(pending_events()) == 2, "the next agent's attempt")
    assert (limit_mb(pid), reserved_mb()) == (128, 128)
    api.put(f"/v1/client/allocation/{alloc['ID']}/signal", {"Signal": "SIGUSR1"})
    wait(lambda: reserved_mb() == 32, "the smaller reservation")
    assert (limit_mb(pid), cpu_weight(pid)) == (32, weight)

    target = {"JobID": driver, "Group": "group", "Task": "main", "Resource": "MemoryMB"}
    recommendation = api.put("/v1/recommendation", target | {"Value": 96})
    cluster.command(cluster.servers[0], "recommendation", "apply", recommendation["ID"])
    assert limit_mb(pid) == 96

    assert (len(cluster.allocs(driver)), state()["Restarts"], main_pid(cluster, alloc)) == (
        1,
        0,
        pid,
    )
    cluster.stop_job(driver)


def test_a_containers_hard_limits_follow_its_size(cluster, image):
    def deploy(cpu, memory_mb, **config):
        resources = {"CPU": cpu, "MemoryMB": memory_mb, "Resize": "in-place"}
        config["cpu_hard_limit"] = True
        task = jobs.contained(image, "exec sleep 600", Resources=resources, Config=config)
        return cluster.run(jobs.job("limited", jobs.group(task)))[0]

    def quota_us():
        return kernel_value(pid, "cpu", "cpu.cfs_quota_us", "cpu.max")

    pid = cluster.container(deploy(200, 32, memory_hard_limit=64))["State"]["Pid"]
    first_quota_us = quota_us()
    alloc = deploy(400, 48, memory_hard_limit=128)
    wait(lambda: limit_mb(pid) == 128, "the higher limit")
    wait(lambda: quota_us() == pytest.approx(2 * first_quota_us, abs=2), "twice the CPU time")
    # Recent kernels ignore soft limits on cgroup v1.
    assert cluster.container(alloc)["HostConfig"]["MemoryReservation"] == 48 * MIB
    deploy(400, 40)
    wait(lambda: limit_mb(pid) == 40, "the reservation to be the limit")
    cluster.stop_job("limited")


def build_postgres_image(app, programs):
    """Add this host's PostgreSQL to the test image."""
    binaries = [*programs.iterdir(), *programs.parent.glob("lib/plpgsql.so")]
    libraries = shared_libraries(*binaries)
    extensions = [path for path in programs.parent.glob("lib/*.so") if "llvm" not in path.name]
    share = f"/usr/share/postgresql/{programs.parent.name}"
    files = [programs, *extensions, *libraries, share, "/usr/share/zoneinfo"]
    app.run(
        "tar", "-chf", "postgres.tar", "--exclude=localtime", "--exclude=posix", *map(str, files)
    )
    app.write("Dockerfile", f"FROM {IMAGE}\nADD postgres.tar /\nENV PATH={programs}:/bin\n")


@pytest.mark.long
def test_a_busy_postgresql_gets_twice_the_memory_without_losing_a_connection(tmp_path):
    programs = Path(max(glob.glob("/usr/lib/postgresql/*/bin")))
    database = {
        "build": ".",
        "user": "nobody",
        "command": [
            *("sh", "-c"),
            "initdb -A trust -N /tmp/db && echo 'host all all all trust' >> /tmp/db/pg_hba.conf"
            " && exec postgres -D /tmp/db -h 0.0.0.0 -k /tmp -B 32MB",
        ],
        "restart": "always",
        "ports": ["15432:5432"],
        "healthcheck": {
            "test": ["CMD", "pg_isready", "-h", "/tmp"],
            "interval": "1s",
            "retries": 60,
        },
        "mem_limit": "256m",
        "x-nomadpy-resize": "in-place",
    }
    with compose_site() as site:
        app = App(site, tmp_path / "bank")
        build_postgres_image(app, programs)
        app.define({"db": database})
        app.cli("up")
        connection = ["-h", site.host.address, "-p", "15432", "-U", "nobody", "postgres"]

        def query(sql):
            return app.run(f"{programs}/psql", "-Atc", sql, *connection).split()

        def backends():
            return query(
                "SELECT pid FROM pg_stat_activity WHERE application_name = 'pgbench' ORDER BY 1"
            )

        def transactions():
            return int(query("SELECT count(*) FROM pgbench_history")[0])

        app.run(f"{programs}/pgbench", "-qi", *connection)
        container = f"db-{app.allocations('db')[0]}"
        inspect = ("docker", "inspect", "-f", "{{.State.Pid}}", container)
        pid = int(app.run(*inspect, DOCKER_HOST=site.node_docker.endpoint))
        assert limit_mb(pid) == 256

        with subprocess.Popen([programs / "pgbench", "-c8", "-R200", "-T600", *connection]) as load:
            try:
                wait(lambda: len(backends()) == 8 and transactions(), "the load")
                connected, done_before = backends(), transactions()
                app.define({"db": database | {"mem_limit": "512m"}})
                assert "in place" in app.cli("up")
                assert limit_mb(pid) == 512
                # This value alone exceeds the old limit.
                assert query(f"SELECT length(repeat('x', n)) FROM unnest(ARRAY[{300 * MIB}]) n")
                assert transactions() > done_before
                assert (load.poll(), backends()) == (None, connected)
            finally:
                load.terminate()
