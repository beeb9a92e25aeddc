"""How a node finds a Compose project's data, copies it, and archives a volume."""

import os
import socket
import subprocess

import pytest

from nomadpy.agent.volumes.capture import files
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.conflicts import marks
from nomadpy.agent.volumes.moving import archive_worker, copy_worker
from nomadpy.agent.volumes.moving.compose_project import describe_project
from tests.support.waiting import wait

pytestmark = pytest.mark.real_time


def container(name, *sources, project="shop", state="running", writable=True, **labels):
    mounts = [
        {"Type": "bind", "Source": str(source), "Destination": f"/{number}", "RW": writable}
        for number, source in enumerate(sources)
    ]
    labels["com.docker.compose.project"] = project
    return {"Names": [f"/{name}"], "State": state, "Labels": labels, "Mounts": mounts}


def test_every_running_container_that_can_write_to_the_data_is_named(tmp_path):
    (data := tmp_path / "data").mkdir()
    containers = [
        container("stopped", data, state="exited"),
        container("paused", data, state="paused"),
        container("reader", data, writable=False),
        container("neighbor", data / "inner", project="other"),
        container("monitor", "/", project="other"),
    ]
    (found,) = describe_project("shop", containers, []).data
    assert found.writers == ("neighbor", "paused")


@pytest.mark.parametrize("has_future_file", [False, True])
def test_a_change_to_any_file_is_noticed(tmp_path, monkeypatch, has_future_file):
    # The check for conflicts reads only so many files, which is not enough here.
    monkeypatch.setattr(marks, "MAX_SCANNED_FILES", 2)
    (deep := tmp_path / "a/b/c").mkdir(parents=True)
    (deep / "row").write_text("old")
    for path in (tmp_path, *tmp_path.rglob("*")):
        os.utime(path, (1, 1))
    if has_future_file:
        os.utime(tmp_path, (2**32, 2**32))

    def change_time():
        return (
            describe_project("shop", [container("db", tmp_path)], [], change_times=True)
            .data[0]
            .change_time
        )

    before = change_time()

    def is_noticed():
        (deep / "row").write_text("new")
        return change_time() > before

    wait(is_noticed, "a later change time", 2)


def test_a_task_cannot_pose_as_a_project_and_system_paths_are_not_data(tmp_path):
    (tmp_path / "link").symlink_to("/etc")
    task = container("task", tmp_path, **{"com.hashicorp.nomad.alloc_id": "1"})
    own = container("own", "/etc", "/etc/passwd", "/dev/null", tmp_path / "link")
    project = describe_project("shop", [task, own], [])
    assert ([row.name for row in project.containers], project.data) == (["own"], ())


def test_a_volume_with_options_is_never_read_from_its_empty_mount_point(tmp_path):
    (device := tmp_path / "device").mkdir()
    common = {"Driver": "local", "Mountpoint": str(tmp_path)}
    common["Labels"] = {"com.docker.compose.project": "shop"}
    volumes = [
        {**common, "Name": "bound", "Options": {"o": "bind", "device": str(device)}},
        {**common, "Name": "share", "Options": {"type": "cifs", "device": "//nas/share"}},
    ]
    bound, share = describe_project("shop", [], volumes).data
    assert (bound.path, bound.problem, bool(share.problem)) == (str(device), "", True)


@pytest.fixture
def source(tmp_path):
    (root := tmp_path / "source").mkdir(0o700)
    (root / "row").write_text("row")
    (root / "row").chmod(0o640)
    (root / "hard").hardlink_to(root / "row")
    (root / "link").symlink_to("/etc/passwd")
    return root


def listing(root):
    output = subprocess.check_output(["find", root, "-printf", r"%P %y %m %U %n %l %Ts\n"])
    return sorted(output.splitlines())


def test_a_copy_is_exact_and_fails_if_the_original_changes(source, tmp_path, monkeypatch):
    copy_worker.copy(copy_worker.Job(source=str(source), target=str(tmp_path / "copy")))
    assert listing(tmp_path / "copy") == listing(source)
    assert (tmp_path / "copy/hard").read_text() == "row"
    monkeypatch.setattr(files, "require_space", lambda *_: (source / "new").touch())
    with pytest.raises(CopyError, match="changed while it was copied"):
        copy_worker.copy(copy_worker.Job(source=str(source), target=str(tmp_path / "second")))


def test_a_copy_that_lost_its_permissions_is_not_reported_as_done(source, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "chmod", lambda *_: None)
    with pytest.raises(CopyError, match="other owners or permissions"):
        copy_worker.copy(copy_worker.Job(source=str(source), target=str(tmp_path / "copy")))


def export(source, staging, send, *, unused):
    staging.mkdir()
    job = archive_worker.Job(
        paths={"v": str(source)}, unused=["v"] * unused, staging=str(staging), pause_limit_s=1
    )
    archive_worker.export(job, None, send)


@pytest.mark.parametrize("unused", [False, True])
def test_tar_unpacks_an_archive_exactly_except_for_sockets(source, tmp_path, monkeypatch, unused):
    monkeypatch.chdir(source)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
    sent = []
    export(source, tmp_path / "staging", lambda *pair: sent.append(pair), unused=unused)
    archive = b"".join(data for _, data in sent)
    subprocess.run(["tar", "-xzpC", tmp_path], input=archive, check=True)
    expected = [line for line in listing(source) if not line.startswith(b"socket")]
    assert listing(tmp_path / "data") == expected
    assert (sent[-1][0].entries, sent[-1][0].skipped) == (4, 1)
    assert bool(os.listdir(tmp_path / "staging/v")) != unused


def test_an_unused_volume_that_changes_is_not_reported_as_done(source, tmp_path):
    with pytest.raises(CopyError, match="changed during the export"):
        export(source, tmp_path / "staging", lambda *_: (source / "new").touch(), unused=True)
