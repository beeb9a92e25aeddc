"""Host volume backups with the real restic on two clients."""

import asyncio
import functools
import os
import stat
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from nomadpy.agent.volumes.backups import confine
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.demo.client import ApiError, until
from tests.support.debian_sid import sid_programs
from tests.support.real_cluster import group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SECRET = "storage-credential"
SPEC = """
name      = "{name}"
plugin_id = "mkdir"
node_id   = "{node}"
capability {{
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}}
{more}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("backups")
    (directory / "password").write_text("password\n")
    (directory / "repository").mkdir()
    extra = f"""client {{
  volume_backups {{
    repository    = "{directory}/repository"
    password_file = "{directory}/password"
    environment {{
      B2_ACCOUNT = "{SECRET}"
    }}
  }}
}}
"""
    with real_cluster(servers=1, clients=2, client_extra=extra) as running:
        api, running.repository = running.any_api, directory / "repository"
        running.node_ids = [node["ID"] for node in api.get("/v1/nodes")]
        for node_id in running.node_ids:
            path, name = f"/v1/node/{node_id}", "volume_backups.restic.version"
            until(lambda p=path, n=name: n in api.get(p)["Attributes"], seconds=30, what="restic")
        yield running


def nomadpy(cluster, *words):
    return cluster.command(cluster.servers[0], *words)


def create(cluster, directory, name, node, more="", namespace="default"):
    spec = directory / "volume.hcl"
    spec.write_text(SPEC.format(name=name, node=cluster.node_ids[node], more=more))
    printed = nomadpy(cluster, "volume", "create", f"-namespace={namespace}", str(spec))
    volume_id = printed.split(" with ID ")[1].split()[0]
    return cluster.any_api.get(f"/v1/volume/host/{volume_id}?namespace={namespace}")


def describe(root):
    """Every entry's type, mode, owner, link count, extended attributes and contents, and each file's time."""
    entries = {}
    for path in (root, *root.rglob("*")):
        facts = path.lstat()
        is_file = stat.S_ISREG(facts.st_mode)
        content = (path.read_bytes(), facts.st_mtime_ns, facts.st_nlink) if is_file else None
        target = path.readlink() if path.is_symlink() else None
        entries[path.relative_to(root)] = (
            facts.st_mode,
            facts.st_uid,
            facts.st_gid,
            content,
            target,
            {} if target else {name: os.getxattr(path, name) for name in os.listxattr(path)},
        )
    return entries


def fill(root):
    (root / "dir" / "empty").mkdir(parents=True)
    (root / "dir" / "größe\n.bin").write_bytes(os.urandom(3_000_000))
    (root / "private").write_text("a")
    (root / "private").chmod(0o4710)
    os.link(root / "private", root / "dir" / "hard")
    (root / "etc").symlink_to("/etc")
    os.chown(root / "dir", 70, 71)
    os.chown(root, 72, 73)
    os.setxattr(root, "user.origin", b"source")


def test_a_backup_is_restored_byte_for_byte_on_another_node_but_not_in_another_namespace(
    cluster, tmp_path
):
    source, target = (create(cluster, tmp_path, "files", node) for node in (0, 1))
    fill(Path(source["HostPath"]))
    (Path(target["HostPath"]) / "stale").write_text("not in the backup")
    (Path(target["HostPath"]) / ".nomadpy-restore").symlink_to(tmp_path)
    backup = nomadpy(cluster, "volume", "backup", "create", source["ID"]).split()[-1]
    assert backup in nomadpy(cluster, "volume", "backup", "list", target["ID"])
    nomadpy(cluster, "volume", "backup", "restore", target["ID"], backup)
    assert describe(Path(target["HostPath"])) == describe(Path(source["HostPath"]))
    assert [path.name for path in tmp_path.iterdir()] == ["volume.hcl"]

    api = cluster.any_api
    nomadpy(cluster, "volume", "delete", target["ID"])
    api.put("/v1/namespace/other", {"Name": "other"})
    for name, namespace in (("files", "other"), ("another", "default")):
        foreign = create(cluster, tmp_path, name, 1, namespace=namespace)
        with pytest.raises(ApiError, match="has a backup"):
            api.put(
                f"/v1/volume/host/{foreign['ID']}/restore?backup={backup}&namespace={namespace}"
            )
    nomadpy(cluster, "volume", "backup", "delete", source["ID"], backup)
    assert api.get(f"/v1/volume/host/{source['ID']}/backups") == []
    assert SECRET not in str(cluster.api(cluster.clients[0]).get("/v1/agent/self"))


def writer(name, before):
    """A job that appends consecutive numbers to a file."""
    script = "cd data; n=$(tail -n1 log); while :; do n=$((n+1)); echo $n >>log; sleep 0.02; done"
    actions = [
        {"Name": "before-backup", "Command": "/bin/sh", "Args": ["-c", before]},
        {"Name": "after-backup", "Command": "/bin/sh", "Args": ["-c", "echo after >>data/hooks"]},
    ]
    task = shell(script, VolumeMounts=[{"Volume": "v", "Destination": "data"}], Actions=actions)
    request = {"Name": "v", "Type": "host", "Source": name, "Sticky": True}
    return job(name, group(task, Volumes={"v": request}))


def test_the_files_that_a_restore_replaced_can_be_brought_back(cluster, tmp_path):
    root = Path(create(cluster, tmp_path, "orders", 0)["HostPath"])
    (root / "monday").write_text("1")
    backup = nomadpy(cluster, "volume", "backup", "create", "orders").split()[-1]
    monday = describe(root)
    (root / "monday").write_text("2")
    (root / "week").mkdir(0o750)
    (root / "week/tuesday").symlink_to("/missing")
    tuesday = describe(root)
    printed = nomadpy(cluster, "volume", "backup", "restore", "orders", backup)
    assert "volume copy restore" in printed
    for before, after in ((monday, tuesday), (tuesday, monday)):
        assert describe(root) == before
        nomadpy(cluster, "volume", "copy", "restore", "orders")
        assert describe(root) == after

    def count():
        return nomadpy(cluster, "volume", "copy", "list").count("overwritten")

    until(lambda: count() >= 3, seconds=30, what="the copies to be listed")


def test_a_volume_moves_with_its_job_although_the_target_agent_is_killed(cluster, tmp_path):
    api, volume = cluster.any_api, create(cluster, tmp_path, "db", 0)
    (first,) = cluster.run(writer("db", "echo before >>data/hooks"))
    path = f"/v1/volume/host/{volume['ID']}"
    with pytest.raises(ApiError, match="missing backup"):
        api.put(f"{path}/restore")
    nomadpy(cluster, "volume", "backup", "create", "db")
    nomadpy(cluster, "volume", "move", "-detach", "db")
    until(lambda: api.get(path)["Operation"]["Step"] == "final-backup", seconds=90, what="the stop")
    written = (Path(volume["HostPath"]) / "log").read_text()
    until(lambda: api.get(path)["Operation"]["Step"] == "restore", seconds=90, what="the restore")
    (target,) = (client for client in cluster.clients if client.name != first["NodeName"])
    target.kill()
    target.start()
    until(lambda: not api.get(path)["Operation"]["Step"], seconds=90, what="the move")
    moved = api.get(path)
    assert (moved["Operation"]["Error"], moved["NodeID"]) == ("", cluster.node_ids[1])
    (second,) = cluster.wait_allocs("db", "running", 1)
    assert second["NodeID"] == moved["NodeID"]
    log = Path(moved["HostPath"]) / "log"
    until(lambda: len(log.read_text()) > len(written), seconds=30, what="more writes")
    assert log.read_text().startswith(written)
    assert log.with_name("hooks").read_text().split() == ["before", "after"]
    assert not Path(volume["HostPath"]).exists()
    cluster.stop_job("db")


def test_scheduled_backups_are_pruned_and_a_failing_action_shows_in_the_status(cluster, tmp_path):
    schedule = 'backup {\n  schedule = "*/2 * * * * * *"\n  keep = 1\n}'
    api, volume = cluster.any_api, create(cluster, tmp_path, "cron", 0, schedule)
    path, seen = f"/v1/volume/host/{volume['ID']}", set()

    def is_pruned():
        backup_ids = [backup["ID"] for backup in api.get(f"{path}/backups")]
        seen.update(backup_ids)
        return len(seen) > 1 and len(backup_ids) == 1

    until(is_pruned, seconds=90, what="a second backup", every_s=1)
    cluster.run(writer("cron", "echo secret; exit 3"))
    failure = 'action "before-backup" of task "main" exited with code 3'
    until(lambda: failure in nomadpy(cluster, "volume", "status", "cron"), seconds=90, what=failure)
    assert "after" in (Path(volume["HostPath"]) / "hooks").read_text()


def test_canceling_a_backup_stops_it_on_the_node(cluster, tmp_path):
    volume = create(cluster, tmp_path, "slow", 0)
    cluster.run(writer("slow", "echo before >>data/hooks; sleep 300"))
    hooks = Path(volume["HostPath"]) / "hooks"
    nomadpy(cluster, "volume", "backup", "create", "-detach", "slow")
    until(hooks.exists, seconds=90, what="the before-backup action")
    nomadpy(cluster, "volume", "cancel", "slow")
    until(lambda: "after" in hooks.read_text(), seconds=60, what="the after-backup action")
    assert cluster.any_api.get(f"/v1/volume/host/{volume['ID']}/backups") == []
    cluster.stop_job("slow")


def test_the_backup_process_cannot_follow_a_symlink_out_of_the_volume(tmp_path):
    (tmp_path / "swapped").symlink_to("/etc")
    line = [sys.executable, confine.__file__, tmp_path, "/bin/cat", tmp_path / "swapped/passwd"]
    done = subprocess.run(line, capture_output=True, text=True, check=False)
    assert "Too many levels of symbolic links" in done.stderr


async def new_repository(directory):
    """Return a repository and an empty volume."""
    (directory / "password").write_text("password")
    (volume := directory / "volume").mkdir()
    block = VolumeBackupsBlock(repository=str(directory), password_file=f"{directory}/password")
    repository = Repository(block, directory / "cache", "default", "data")
    await repository.ensure()
    return repository, volume


@pytest.mark.long
async def test_the_current_restic_restores_a_sparse_file_with_its_holes(tmp_path, monkeypatch):
    """https://github.com/restic/restic/issues/79"""
    programs = sid_programs("sid-restic", ["restic"], ["restic"])
    monkeypatch.setenv("PATH", str(programs), prepend=os.pathsep)
    repository, volume = await new_repository(tmp_path)
    (volume / "disk").write_text("header")
    os.truncate(volume / "disk", 32 << 20)
    await repository.restore(await repository.back_up(str(volume), "v", "manual"), tmp_path / "to")
    assert describe(tmp_path / "to/volume") == describe(volume)
    assert (tmp_path / "to/volume/disk").stat().st_blocks * 512 < 16 << 20


async def test_files_that_vanish_during_a_backup_do_not_fail_it(tmp_path):
    """https://github.com/restic/restic/issues/3098"""
    repository, volume = await new_repository(tmp_path)
    churn = "while :; do seq 300 | xargs touch; seq 300 | xargs rm; done"
    process = await asyncio.create_subprocess_exec("sh", "-c", churn, cwd=volume)
    try:
        created_ids = [await repository.back_up(str(volume), "v", "manual") for _ in range(3)]
    finally:
        process.kill()
        await process.wait()
    assert [backup.id for backup in await repository.backups()] == created_ids


def test_simultaneous_first_backups_on_two_nodes_create_one_repository(cluster, tmp_path):
    nomadpy(cluster, "namespace", "apply", "fresh")
    names = ("database", "uploads", "cache")
    for number, name in enumerate(names):
        create(cluster, tmp_path, name, number % 2, namespace="fresh")
    command = functools.partial(nomadpy, cluster, "volume", "backup", "create", "-namespace=fresh")
    with ThreadPoolExecutor() as pool:
        list(pool.map(command, names))
    assert len(list(cluster.repository.glob("fresh/**/keys/*"))) == 1
    assert len(list(cluster.repository.glob("fresh/snapshots/*"))) == 3
