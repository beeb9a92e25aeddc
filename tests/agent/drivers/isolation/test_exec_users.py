"""Who `exec` tasks run as: denied IDs, host namespaces and dynamic users, with a real runtime and agent."""

import os
import pwd
from pathlib import Path

import pytest

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.isolation.dynamic_users import DynamicUsers
from nomadpy.agent.drivers.registry import build
from nomadpy.models.jobs.job import EphemeralDisk, VolumeRequest
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import ConfigError
from tests.support.agent.agent_world import World, allocation, task
from tests.support.agent.exec_tasks import make_driver, make_task, open_to_all, run
from tests.support.agent.plain_tasks import log_text

pytestmark = pytest.mark.real_time
NOBODY = pwd.getpwnam("nobody").pw_uid
IDS = range(80_000, 80_002)


@pytest.mark.parametrize("driver", ["exec", "raw_exec"])
@pytest.mark.parametrize(
    ("user", "setting"),
    [
        ("root", "denied_host_uids"),
        ("0", "denied_host_uids"),
        ("000", "denied_host_uids"),
        ("toor", "denied_host_uids"),
        ("primary", "denied_host_gids"),
        ("member", "denied_host_gids"),
    ],
)
async def test_denied_ids_hold_for_numbers_aliases_and_groups(
    tmp_path, monkeypatch, driver, user, setting
):
    accounts = {"root": (0, 0), "toor": (0, 500), "primary": (500, 0), "member": (501, 501)}
    monkeypatch.setattr(
        pwd, "getpwnam", lambda name: pwd.struct_passwd((name, "x", *accounts[name], "", "/", ""))
    )
    monkeypatch.setattr(os, "getgrouplist", lambda name, gid: [gid, *[15] * (name == "member")])
    denied = {"denied_host_uids": "0", "denied_host_gids": "0, 10-20"}
    drivers = build({"exec": denied, "raw_exec": {"enabled": True, **denied}}, SystemClock())
    with pytest.raises(DriverError, match=f'{setting} in plugin "{driver}"'):
        await drivers[driver].start(make_task(tmp_path, "true", user=user))


@pytest.mark.parametrize("driver", ["exec", "raw_exec"])
@pytest.mark.parametrize("ranges", ["root", "20-10", "-1", "1-"])
def test_an_invalid_range_is_a_configuration_error(driver, ranges):
    with pytest.raises(ConfigError, match="denied_host_uids"):
        build({driver: {"denied_host_uids": ranges}}, SystemClock())


@pytest.mark.parametrize("kind", ["pid", "ipc"])
def test_host_namespaces_need_permission_once_allowed_modes_is_set(kind):
    config = {"command": "x", f"{kind}_mode": "host"}
    assert make_driver().validate(config) == []
    assert make_driver({"allowed_modes": [{kind: ["host"]}]}).validate(config) == []
    (error,) = make_driver({"allowed_modes": [{}]}).validate(config)
    assert f"allowed_modes {{ {kind} }}" in error


async def test_a_restricted_task_can_never_gain_setuid_or_setgid(tmp_path):
    driver = make_driver({"denied_host_uids": "0"})
    assert await run(driver, make_task(open_to_all(tmp_path), "grep CapBnd /proc/self/status")) == 0
    cap_setgid_and_setuid = 1 << 6 | 1 << 7
    assert not int(log_text(tmp_path).split()[1], 16) & cap_setgid_and_setuid


async def test_a_uid_is_reused_only_after_its_allocations_files_are_gone(tmp_path):
    directories = HostDirectories(tmp_path, mount_secrets=False)
    users = DynamicUsers(IDS, str(tmp_path))
    first = users.lease(directories.paths("a", "web"))
    assert users.lease(directories.paths("a", "sidecar")) == first
    assert {first, users.lease(directories.paths("b", "web"))} == set(IDS)
    restarted = DynamicUsers(IDS, str(tmp_path))
    assert restarted.leased(directories.paths("a", "web")) == first
    with pytest.raises(DriverError, match="dynamic_user_max"):
        restarted.lease(directories.paths("c", "web"))
    await directories.remove("a")
    assert restarted.lease(directories.paths("c", "web")) == first


def test_the_uid_of_a_host_account_is_never_leased(tmp_path):
    paths = HostDirectories(tmp_path).paths("a", "web")
    with pytest.raises(DriverError, match="in use"):
        DynamicUsers(range(NOBODY, NOBODY + 1)).lease(paths)


async def test_a_job_cannot_name_a_dynamic_user(tmp_path):
    with pytest.raises(DriverError, match="reserved for dynamic_users"):
        await make_driver({"dynamic_users": True}).start(make_task(tmp_path, "true", user="80001"))


async def test_the_shared_user_gets_no_host_namespace(tmp_path):
    config = {"command": "/bin/true", "pid_mode": "host"}
    with pytest.raises(DriverError, match="shared by all tasks with host volumes"):
        await make_driver({"dynamic_users": True}).start(make_task(tmp_path, "", config=config))


class Node:
    """Runs allocations with a real agent and `exec` driver, in a new agent process each time."""

    def __init__(self, root: Path):
        self.root = root
        self.world = World()
        self.world.directories = HostDirectories(root, mount_secrets=False)
        self.count = 0

    def running(self, *, dynamic):
        users = DynamicUsers(alloc_dir=str(self.root))
        self.world.drivers["exec"] = make_driver({"dynamic_users": dynamic}, users=users)
        return self.world.running()

    def allocation(self, script, previous=None, **group):
        self.count += 1
        config = {"command": "/bin/sh", "args": ["-ec", script]}
        alloc = allocation(
            task(driver="exec", config=config),
            number=os.getpid() * 10 + self.count,
            kind="batch",
            group=group,
            previous_allocation=previous.id if previous else "",
        )
        self.world.servers.want(alloc)
        return alloc

    def output(self, alloc, stream="stdout"):
        file = self.root / alloc.id / f"alloc/logs/task.{stream}.0"
        return file.read_text().split() if file.exists() else []

    async def finish(self, alloc, *, dynamic):
        servers = self.world.servers
        async with self.running(dynamic=dynamic):
            await servers.until(lambda: servers.status(alloc.id) in ("complete", "failed"))
        assert servers.status(alloc.id) == "complete", self.output(alloc, "stderr")
        return self.output(alloc)


async def test_a_sticky_disk_follows_its_allocation_from_user_to_user(tmp_path):
    node = Node(open_to_all(tmp_path))
    script = """umask 077; id -u
        for d in /local/db /alloc/data/db; do mkdir -p $d; echo x >> $d/file; done
        echo x > /secrets/token; wc -l < /alloc/data/db/file"""
    alloc, uids = None, []
    for lines, dynamic in enumerate([False, True, True, False], 1):
        alloc = node.allocation(script, alloc, ephemeral_disk=EphemeralDisk(sticky=True))
        uid, count = await node.finish(alloc, dynamic=dynamic)
        assert int(count) == lines
        uids.append(int(uid))
    assert uids[0] == uids[3] == NOBODY
    assert uids[1] != uids[2]
    assert all(80_000 <= uid <= 89_999 for uid in uids[1:3])


async def test_a_group_with_a_host_volume_keeps_a_stable_user(tmp_path):
    node = Node(open_to_all(tmp_path))
    alloc = node.allocation("id -un", volumes={"db": VolumeRequest(type="host", source="db")})
    assert await node.finish(alloc, dynamic=True) == ["nobody"]


@pytest.mark.parametrize("dynamic", [False, True])
async def test_a_task_keeps_its_user_over_restarts_even_if_the_setting_changes(tmp_path, dynamic):
    node = Node(open_to_all(tmp_path))
    alloc, servers = node.allocation("id -u; exec sleep 60"), node.world.servers
    async with node.running(dynamic=dynamic):
        await servers.until(lambda: servers.status(alloc.id) == "running" and node.output(alloc))
    async with node.running(dynamic=not dynamic) as agent:
        await servers.until(lambda: alloc.id in agent.sync.runners)
        await servers.until(lambda: agent.sync.runners[alloc.id].task("task").is_running)
        await agent.sync.runners[alloc.id].restart("task")
        await servers.until(lambda: len(node.output(alloc)) == 2)
        servers.change(alloc.id, desired_status="stop")
        await servers.until(lambda: servers.status(alloc.id) == "complete")
    first, second = node.output(alloc)
    assert first == second
    assert (int(first) == NOBODY) != dynamic
