"""What an `exec` task sees of its host, with a real runtime. The host is a directory that the test sets up."""

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from nomadpy.agent.alloc_dir import mounts
from nomadpy.agent.drivers.base import DriverError, TaskVolume
from nomadpy.agent.drivers.isolation.container_spec import DEFAULT_CHROOT
from nomadpy.agent.drivers.isolation.dynamic_users import DynamicUsers
from nomadpy.config.load import load
from nomadpy.daemon.setup.private_paths import private_paths
from tests.support.agent.exec_tasks import make_driver, make_task, open_to_all, run
from tests.support.agent.plain_tasks import ALLOC, log_text
from tests.support.waiting import until

pytestmark = pytest.mark.real_time
READ_ALL = "find -L /host -type f -exec cat {} + 2>/dev/null; true"


def write(path: Path, text: str, mode: int = 0o644) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{text}\n")
    path.chmod(mode)
    return path


@pytest.fixture
def host(tmp_path):
    write(open_to_all(tmp_path) / "host/public", "public")
    return tmp_path / "host"


@pytest.fixture(params=["overlay", "no-overlay"])
def any_kernel(request, monkeypatch):
    def reject(*_):
        raise OSError(19, "No such device")

    if request.param == "no-overlay":
        monkeypatch.setattr(mounts, "mount_public_overlay", reject)
        # Scanning /usr takes seconds, and it has nothing that these tests look for.
        walk = os.walk
        monkeypatch.setattr(os, "walk", lambda top: [] if top.startswith("/usr") else walk(top))


def driver_for(host: Path, **kwargs):
    return make_driver(chroot={**DEFAULT_CHROOT, str(host): "/host"}, **kwargs)


def agent_files(host: Path):
    """Put a world-readable copy of everything that an agent keeps below `host`."""
    (host / "config").symlink_to("real-config")
    (host / "node.key").symlink_to("keys/node.key")
    for name in (
        *("real-config/admin.env", "real-config/notes", "single/admin.env", "keys/node.key"),
        *("keys/ring", "data/agent.lock", "state/db", "allocs/other/secrets/pw", "raft/log"),
        *("log/agent.log", "log/agent-1700000000000000000.log", "log/audit.log"),
        *("backups/nomad-1.snap", "docker.json"),
    ):
        write(host / name, name)
    write(host / "single/extra.hcl", 'region = "single"')
    write(
        host / "real-config/agent.hcl",
        f"""data_dir = "{host}/data"
        log_file = "{host}/log/agent.log"
        client {{
          enabled   = true
          state_dir = "{host}/state"
          alloc_dir = "{host}/allocs"
        }}
        server {{ data_dir = "{host}/raft" }}
        tls {{ key_file = "{host}/node.key" }}
        keyring "file" {{ path = "{host}/keys/ring" }}
        audit {{
          sink "a" {{ path = "{host}/log/audit.log" }}
        }}
        snapshot_agent {{
          local_storage {{ path = "{host}/backups" }}
        }}
        plugin "docker" {{
          config {{
            auth {{ config = "{host}/docker.json" }}
          }}
        }}""",
    )
    return private_paths(load([f"{host}/config", f"{host}/single/extra.hcl"], {}))


@pytest.mark.usefixtures("any_kernel")
async def test_root_sees_none_of_the_agents_files_wherever_they_are(tmp_path, host):
    driver = driver_for(host, private=agent_files(host))
    await run(driver, make_task(tmp_path, READ_ALL, user="root"))
    assert log_text(tmp_path) == "public\n"


async def test_a_volume_that_contains_the_agents_files_does_not_show_them(tmp_path, host):
    volume = TaskVolume(name="all", path=str(host), target="/host")
    task = make_task(tmp_path, READ_ALL, user="root", volumes=[volume])
    await run(make_driver(private=agent_files(host)), task)
    assert log_text(tmp_path) == "public\n"
    assert (host / "state/db").read_text() == "state/db\n"


@pytest.mark.usefixtures("any_kernel")
async def test_root_reads_only_what_is_world_readable(tmp_path, host):
    write(host / "owner", "owner", 0o600)
    write(host / "group", "group", 0o640)
    write(host / "closed/open", "closed").parent.chmod(0o750)
    os.chown(write(host / "other", "other", 0o600), 1234, 1234)
    await run(driver_for(host), make_task(tmp_path, READ_ALL, user="root"))
    assert log_text(tmp_path) == "public\n"


async def test_the_hosts_password_file_is_hidden_by_default(tmp_path):
    assert Path("/etc/shadow").exists()
    task = make_task(tmp_path, "test -e /etc/passwd && test ! -e /etc/shadow", user="root")
    assert await run(make_driver(), task) == 0


async def test_secrets_that_appear_after_the_start_are_hidden_too(tmp_path, host):
    private = agent_files(host)
    (host / "backups/nomad-1.snap").unlink()
    (host / "backups").rmdir()
    script = f"until [ -e /local/go ]; do sleep .02; done; {READ_ALL}"
    driver, task = driver_for(host, private=private), make_task(tmp_path, script, user="root")
    await driver.start(task)
    write(host / "late", "late", 0o600)
    write(host / "backups/nomad-2.snap", "snapshot")
    write(host / "keys/new", "renewed").replace(host / "keys/node.key")
    Path(task.paths.local, "go").touch()
    await driver.wait(task.id)
    await driver.destroy(task.id)
    assert log_text(tmp_path) == "public\n"


async def test_a_file_system_below_a_host_directory_is_shown_by_the_same_rules(tmp_path, host):
    disk = host / "a disk"
    disk.mkdir()
    await asyncio.to_thread(subprocess.run, ["mount", "-t", "tmpfs", "x", disk], check=True)
    try:
        write(disk / "open", "open")
        write(disk / "key", "key", 0o600)
        await run(driver_for(host), make_task(tmp_path, READ_ALL, user="root"))
    finally:
        mounts.unmount(str(disk))
    assert sorted(log_text(tmp_path).split()) == ["open", "public"]


async def test_a_task_sees_its_own_files_in_etc_and_usr_and_their_updates(tmp_path):
    script = """cat /etc/shop/a /etc/hostname /etc/ssl/private/b; mine; test -e /etc/passwd || exit 1
        until grep -q new /etc/hostname; do sleep .02; done"""
    driver, task = make_driver(), make_task(open_to_all(tmp_path), script)
    root = Path(task.paths.task)
    write(root / "etc/shop/a", "a")
    write(root / "etc/hostname", "old")
    write(root / "etc/ssl/private/b", "b")
    write(root / "usr/local/bin/mine", "#!/bin/sh\necho mine", 0o755)
    await driver.start(task)
    await until(lambda: "mine" in log_text(tmp_path), "its output")
    write(root / "etc/next", "new").replace(root / "etc/hostname")
    assert (await driver.wait(task.id)).successful
    await driver.destroy(task.id)
    assert log_text(tmp_path).split() == ["a", "old", "b", "mine"]


async def test_a_symlink_in_place_of_the_tasks_etc_shows_nothing_of_the_host(tmp_path, host):
    task = make_task(tmp_path, "ls /opt/x")
    (tmp_path / "shown").mkdir()
    write(host / "x/name", "")
    Path(task.paths.task, "opt").symlink_to(host)
    driver = make_driver(chroot={**DEFAULT_CHROOT, str(tmp_path / "shown"): "/opt/x"})
    assert await run(driver, task) == 0
    assert log_text(tmp_path) == ""


@pytest.mark.parametrize("target", ["/etc/shop-conf", "/usr/share/a/b", "/etc/ssl/private"])
async def test_a_volume_can_be_mounted_below_a_host_directory(tmp_path, host, target):
    volume = TaskVolume(name="conf", path=str(host), target=target)
    await run(make_driver(), make_task(tmp_path, f"cat {target}/public", volumes=[volume]))
    assert log_text(tmp_path) == "public\n"


async def test_a_dynamic_user_has_a_name_and_the_hosts_users_remain(tmp_path):
    users = DynamicUsers(range(80_000, 80_001))
    script = "id -un; id -gn; echo $USER $HOME; id -u root"
    task = make_task(open_to_all(tmp_path), script, user="80000")
    users.lease(task.paths)
    await run(make_driver({"dynamic_users": True}, users=users), task)
    assert log_text(tmp_path).split() == [*["nomad-80000"] * 3, "/local", "0"]


async def test_a_start_leaves_no_mounts_on_the_host_even_if_it_fails(tmp_path):
    driver = make_driver()
    assert await run(driver, make_task(open_to_all(tmp_path), "true")) == 0
    with pytest.raises(DriverError):
        await driver.start(make_task(tmp_path, "", config={"command": "/missing"}, attempt=1))
    assert [path for path in mounts.mount_points() if path.startswith(str(tmp_path))] == []
    assert list((tmp_path / ALLOC / ".nomadpy").glob("*.mounts")) == []
