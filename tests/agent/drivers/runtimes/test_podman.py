"""Podman-specific options and behavior, on a real service."""

import asyncio
import contextlib
import os
import pwd
import tempfile
import urllib.request
from pathlib import Path

import msgspec
import pytest

from nomadpy.agent.drivers.base import DriverError, TaskHandle, TaskNotFoundError
from nomadpy.agent.drivers.docker.container_config.labels import container_name
from nomadpy.agent.drivers.registry import build
from nomadpy.demo import client
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.container_tasks import log_text, make_task
from tests.support.docker_daemon import IMAGE
from tests.support.podman_service import ROOTLESS_USER, podman, rootless_podman
from tests.support.waiting import until

__all__ = ["podman", "rootless_podman"]
pytestmark = [pytest.mark.real_time, pytest.mark.long]


@contextlib.asynccontextmanager
async def driver_of(service, **settings):
    block = settings if "socket" in settings else {"socket_path": service.endpoint, **settings}
    drivers = build({"nomad-driver-podman": block}, SystemClock(), core_mhz=2000)
    try:
        yield drivers["podman"]
    finally:
        await drivers.close()


async def run(driver, task):
    await driver.start(task)
    result = await driver.wait(task.id)
    await driver.destroy(task.id)
    return result


def cgroup(v2, v1):
    return f"cat /sys/fs/cgroup/{v2} /sys/fs/cgroup/{v1} 2>/dev/null"


PIDS = cgroup("pids.max", "pids/pids.max")
OPTIONS = [
    ({}, PIDS, "max"),
    ({"pids_limit": 64}, PIDS, "64"),
    ({}, cgroup("memory.max", "memory/memory.limit_in_bytes"), str(32 << 20)),
    ({"cpu_hard_limit": True}, cgroup("cpu.max", "cpu/cpu.cfs_quota_us"), "5000"),
    ({"working_dir": "/tmp", "hostname": "named"}, "echo $PWD-$HOSTNAME", "/tmp-named"),
    ({"entrypoint": "/bin/echo"}, "x", "sh -c x"),
    ({"sysctl": {"net.core.somaxconn": "99"}}, "cat /proc/sys/net/core/somaxconn", "99"),
    ({"tmpfs": ["/cache"]}, "cat /proc/mounts", "tmpfs /cache tmpfs"),
    ({"shm_size": "2m"}, "cat /proc/mounts", "size=2048k"),
    (
        {"ulimit": {"nofile": "100:200", "nproc": "99"}},
        "echo $(ulimit -n):$(ulimit -Hn)",
        "100:200",
    ),
    ({"readonly_rootfs": True}, "(echo > /x) 2>&1", "Read-only"),
    ({"extra_hosts": ["db:192.0.2.7"]}, "cat /etc/hosts", "192.0.2.7\tdb"),
    ({}, "cat /etc/resolv.conf", "nameserver 192.0.2.53"),
    ({"devices": ["/dev/zero:/dev/mine"]}, "head -c 3 /dev/mine | busybox wc -c", "3"),
    ({"volumes": ["local/file:/etc/file:ro,noexec"]}, "cat /etc/file", "mine"),
    ({"cap_drop": ["all"], "cap_add": ["chown"]}, "cat /proc/1/status", f"CapEff:\t{1:016x}"),
    ({"security_opt": ["no-new-privileges"]}, "cat /proc/1/status", "NoNewPrivs:\t1"),
    ({"oom_score_adj": 500}, "cat /proc/1/oom_score_adj", "500"),
    ({"init": True}, "echo pid=$PPID", "pid=1"),
    ({"tty": True}, "tty", "/dev/pts/0"),
    ({"static_mac": "02:00:00:00:00:07"}, "cat /sys/class/net/eth0/address", "02:00:00:00:00:07"),
    ({"logging": {"driver": "nomad"}, "memory_reservation": "16m"}, "echo ran", "ran"),
]


@pytest.mark.parametrize(
    ("config", "script", "expected"), OPTIONS, ids=lambda value: str(value)[:30]
)
async def test_an_option_takes_effect(podman, tmp_path, config, script, expected):
    task = make_task(tmp_path, script, more=config)
    Path(task.paths.local, "file").write_text("mine\n")
    settings = {"allow_privileged": True, "allowed_modes": {"network": ["bridge"]}}
    async with driver_of(podman, dns_servers=["192.0.2.53"], **settings) as driver:
        await run(driver, task)
    assert expected in log_text(tmp_path)


async def test_a_published_port_answers_and_another_task_can_share_the_network(podman, tmp_path):
    server = make_task(
        tmp_path,
        "echo hello > /tmp/index.html; httpd -p 8080 -h /tmp; echo up; sleep 300",
        ports=[PortMapping(label="http", value=28473, to=8080, host_ip="127.0.0.1")],
        more={"ports": ["http"]},
    )
    script = "busybox wget -qO- http://127.0.0.1:8080/"
    sidecar = make_task(tmp_path, script, more={"network_mode": "task:web", "ipc_mode": "task:web"})
    sidecar = msgspec.structs.replace(sidecar, id=f"{server.alloc_id}/side", task="side")

    def fetch():
        with contextlib.suppress(OSError):
            return urllib.request.urlopen("http://127.0.0.1:28473/", timeout=2).read()

    async with driver_of(podman) as driver:
        assert (await driver.start(server)).network.ports == {"http": 8080}
        await until(lambda: "up" in log_text(tmp_path))
        assert await asyncio.to_thread(client.until, fetch, seconds=20, what="port") == b"hello\n"
        assert (await run(driver, sidecar)).successful
        assert (tmp_path / "alloc/logs/side.stdout.0").read_text() == "hello\n"
        await driver.stop(server.id, signal="SIGKILL", timeout_s=5)
        await driver.destroy(server.id)


async def test_no_log_line_is_lost_or_repeated_across_agents(podman, tmp_path):
    script = "for i in $(seq 3000); do echo line $i; [ $((i%10)) = 0 ] && sleep 0.01; done; printf end; echo oops >&2; exit 5"
    task = make_task(tmp_path, script)
    async with driver_of(podman) as driver:
        handle = (await driver.start(task)).handle
        await until(lambda: "line 300\n" in log_text(tmp_path))
    async with driver_of(podman) as driver:
        await driver.recover(handle, task)
        assert (await driver.wait(task.id)).exit_code == 5
        await driver.destroy(task.id)
    assert log_text(tmp_path) == "".join(f"line {i + 1}\n" for i in range(3000)) + "end"
    assert log_text(tmp_path, "stderr") == "oops\n"


async def test_running_out_of_memory_is_reported(podman, tmp_path):
    task = make_task(tmp_path, "exec dd if=/dev/zero of=/dev/null bs=200M count=1")
    async with driver_of(podman) as driver:
        assert (await run(driver, task)).oom_killed


async def test_a_child_that_ran_out_of_memory_is_reported(podman, tmp_path):
    task = make_task(tmp_path, "dd if=/dev/zero of=/dev/null bs=200M count=1; :", has_result=True)
    async with driver_of(podman) as driver:
        result = await run(driver, task)
    assert (result.successful, result.child_oom_killed) == (True, True)


async def test_a_start_that_fails_explains_why_and_leaves_no_container(podman, tmp_path):
    task = make_task(tmp_path, "", more={"command": "no-such-program"})
    async with driver_of(podman) as driver:
        with pytest.raises(DriverError, match="no-such-program"):
            await driver.start(task)
    assert task.alloc_id not in str(podman.request("GET", "/containers/json?all=1"))


async def test_a_container_that_was_never_started_is_not_recovered(podman, tmp_path):
    task = make_task(tmp_path, "exit 6")
    async with driver_of(podman) as driver:
        service = driver._service("default")
        checked, _ = await service._checked(task)
        await service._engine.create(container_name(task), service._spec(checked, IMAGE, "").body)
        with pytest.raises(TaskNotFoundError, match="never started"):
            await driver.recover(TaskHandle(driver="podman", task_id=task.id), task)
        assert (await run(driver, task)).exit_code == 6


@pytest.mark.parametrize(("userns", "owner"), [("keep-id:uid=1000,gid=1000", None), ("", 500999)])
async def test_each_task_runs_on_its_socket_and_can_read_its_secrets(
    podman, rootless_podman, userns, owner
):
    sockets = [
        {"name": "default", "socket_path": rootless_podman.endpoint},
        {"name": "root", "socket_path": podman.endpoint},
        {"name": "gone", "socket_path": f"{podman.endpoint}.missing"},
    ]
    root = Path(tempfile.mkdtemp(dir=rootless_podman.shared))
    root.chmod(0o711)
    async with driver_of(None, socket=sockets) as driver:
        attributes = (await driver.fingerprint()).attributes
        assert attributes["driver.podman.default.rootless"] == "true"
        assert attributes["driver.podman.root.rootless"] == "false"
        assert attributes["driver.podman.gone.health"] == "unhealthy"
        for socket, config, uid in (
            ("default", {"userns": userns}, owner or pwd.getpwnam(ROOTLESS_USER).pw_uid),
            ("root", {}, 1000),
        ):
            config |= {"socket": socket, "network_mode": "none", "volumes": ["local:/data"]}
            script = "cat /secrets/token > /data/copy"
            task = make_task(root / socket, script, user="1000:1000", more=config)
            os.chmod(task.paths.local, 0o777)
            os.chmod(task.paths.secrets, 0o700)
            Path(task.paths.secrets, "token").touch(mode=0o600)
            assert (await run(driver, task)).successful, log_text(root / socket, "stderr")
            assert Path(task.paths.local, "copy").stat().st_uid == uid
        with pytest.raises(DriverError, match="rootless Podman cannot join a group network"):
            await driver.start(make_task(root / "net", "", network_namespace=str(root / "netns")))
