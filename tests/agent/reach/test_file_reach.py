"""What each artifact and volume option lets an ordinary namespace token reach. An option without a row fails the test."""

import io
import os
import stat
import tarfile
from pathlib import Path

import msgspec
import pytest

from nomadpy.acl.policy import NAMESPACE_POLICIES
from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.artifact import source
from nomadpy.agent.artifact.fetch import Fetcher
from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.hooks.base import SetupError
from nomadpy.agent.hooks.volume_mounts import task_volumes
from nomadpy.daemon.setup.client_settings import agent_config
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.models.jobs.task_blocks import TaskArtifact, VolumeMount
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.runtime.clock import SystemClock
from tests.support.agent import exec_tasks, plain_tasks
from tests.support.agent.agent_world import allocation, task
from tests.support.agent.task_reach import assert_covered, hardened, options_of
from tests.support.web_files import serving

pytestmark = pytest.mark.real_time
SAFE = "the hardened settings"
S3_KEY = {"aws_access_key_id": "a", "aws_access_key_secret": "b", "aws_access_token": "c"}

# Source, other fields, the node's settings, and part of the error. PORT is the test's web server, HOST its directory.
ARTIFACTS = [
    # Services on the node's loopback, however the address is written.
    *(
        (f"{kind}://{host}:PORT/x", {}, SAFE, "artifacts.deny")
        for kind in ("http", "git::http", "s3::http")
        for host in ("127.0.0.1", "localhost", "0.0.0.0", "127.1", "2130706433", "[::ffff:127.0.0.1]")
    ),
    ("git::ssh://127.0.0.1:PORT/x", {"getter_options": {"sshkey": "a2V5"}}, SAFE, "artifacts.deny"),
    ("https://127.0.0.1:PORT/x", {"getter_insecure": True, "getter_headers": {"Host": "x"}}, SAFE, "artifacts.deny"),
    ("s3::http://127.0.0.1:PORT/x", {"getter_options": {**S3_KEY, "region": "r", "version": "v"}}, SAFE, "artifacts.deny"),
    ("http://127.0.0.1:PORT/moved", {}, {"denied": ("127.0.0.2/32",)}, "artifacts.deny"),
    ("git::http://127.0.0.1:PORT/moved", {}, {"isolate_git": True}, "302"),
    # The host's files.
    ("file://HOST/public", {}, {}, "artifacts.local_paths"),
    ("HOST/agent/key", {}, {"local_paths": ("/",)}, "the agent's files"),
    ("HOST/link", {}, {"local_paths": ("/",)}, "the agent's files"),
    ("git::file://localhostHOST/repository", {}, {}, "not allowed"),
    ("http://127.0.0.1:PORT/to-file", {}, {}, "redirects to file URLs are not allowed"),
    ("http://127.0.0.1:PORT/x", {"getter_options": {"checksum": "file:HOST/public"}}, {}, "http or https URL"),
    ("http://127.0.0.1:PORT/x", {"getter_options": {"filename": "../x"}}, {}, "not a valid file name"),
    ("http://127.0.0.1:PORT/x", {"relative_dest": "../../other", "getter_mode": "file"}, {}, "outside"),
    ("http://127.0.0.1:PORT/x", {"relative_dest": "local/link/x", "chown": True}, {}, "to its destination"),
    ("http://127.0.0.1:PORT/escape", {"getter_options": {"archive": "tar"}}, {}, "outside|leaves"),
    # Arguments of git.
    ("git::http://127.0.0.1:PORT/x", {"getter_options": {"ref": "--upload-pack=x"}}, {}, "expected a git reference"),
    ("git::http://127.0.0.1:PORT/x", {"getter_options": {"depth": "--x"}}, {}, "expected a git reference"),
]  # fmt: skip


def archive(name: str, mode: int = 0o644) -> bytes:
    packed, member = io.BytesIO(), tarfile.TarInfo(name)
    member.mode = mode
    with tarfile.open(fileobj=packed, mode="w") as tar:
        tar.addfile(member)
    return packed.getvalue()


@pytest.fixture(scope="module")
def web():
    with serving() as server:
        other = server.base.replace("127.0.0.1", "127.0.0.2")
        server.files = {"/x": b"x", "/escape": archive("../x"), "/setuid.tar": archive("x", 0o6755)}
        server.moved = {"/moved": other, "/moved/info/refs": other, "/to-file": "file:///x"}
        yield server


@pytest.fixture
def host(tmp_path):
    (tmp_path / "host/agent").mkdir(parents=True)
    (tmp_path / "host/public").write_text("public")
    (tmp_path / "host/agent/key").write_text("key")
    (tmp_path / "host/link").symlink_to("agent/key")
    return exec_tasks.open_to_all(tmp_path) / "host"


async def fetch(host: Path, web, text: str, settings, **fields) -> Path:
    """Return the task's `local`."""
    paths, work = plain_tasks.make_task(host.parent, "").paths, host.parent / "work"
    if not (link := Path(paths.local, "link")).is_symlink():
        link.symlink_to(host)
    work.mkdir()
    if settings == SAFE:
        chosen = agent_config(hardened(), "127.0.0.1:4646", []).artifacts
    else:
        settings = {"denied": ("169.254.0.0/16", "fe80::/10", "fd00:ec2::254/128")} | settings
        chosen = ArtifactSettings(**settings, private=PrivatePaths(secrets=(f"{host}/agent",)))
    written = msgspec.json.encode(TaskArtifact(getter_source=text, **fields)).decode()
    written = written.replace("PORT", web.base.rpartition(":")[2]).replace("HOST", str(host))
    artifact = msgspec.json.decode(written, type=TaskArtifact)
    web.requests.clear()
    await Fetcher(chosen, SystemClock(), None).fetch(artifact, work, paths, None)
    return Path(paths.local)


def test_every_artifact_option_and_kind_of_source_has_a_row():
    fields = [row[1] for row in ARTIFACTS]
    assert_covered(options_of(TaskArtifact), {"getter_source"}.union(*fields))
    options = set().union(*(row_fields.get("getter_options", ()) for row_fields in fields))
    assert_covered(set().union(*source._RESERVED_OPTIONS.values()), options)
    words = {word for row in ARTIFACTS for word in row[0].partition("://")[0].split("::")}
    assert_covered({*source._KINDS}, {word for word in words if "/" not in word})


@pytest.mark.parametrize(("text", "fields", "settings", "error"), ARTIFACTS, ids=str)
async def test_an_artifact_cannot_reach_what_its_row_states(
    host, web, text, fields, settings, error
):
    with pytest.raises(ArtifactError, match=error):
        await fetch(host, web, text, settings, **fields)
    assert settings != SAFE or web.requests == []
    assert not (host / "x").exists()


async def test_an_archive_brings_no_setuid_programs(host, web):
    local = await fetch(host, web, "http://127.0.0.1:PORT/setuid.tar", {})
    assert not (local / "x").stat().st_mode & (stat.S_ISUID | stat.S_ISGID)


async def test_s3_never_uses_the_agents_credentials(host, web, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "agent")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "agent")
    await fetch(host, web, "s3::http://127.0.0.1:PORT/x", {})
    assert ["authorization" in headers for _, headers in web.requests] == [False]


@pytest.mark.parametrize("isolated", [False, True])
async def test_isolated_git_does_not_use_the_agents_netrc(host, web, monkeypatch, isolated):
    (host / ".netrc").write_text("machine localhost login agent password secret\n")
    monkeypatch.setenv("HOME", str(host))
    monkeypatch.setitem(web.status, "/private/info/refs", 401)
    monkeypatch.setitem(web.headers, "WWW-Authenticate", 'Basic realm="git"')
    with pytest.raises(ArtifactError):
        await fetch(host, web, "git::http://localhost:PORT/private", {"isolate_git": isolated})
    assert web.requests
    assert any("authorization" in headers for _, headers in web.requests) != isolated


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, {"LISTED", "OTHER"}),
        ({"git_variables": ("LISTED", "GIT_LISTED")}, {"LISTED", "GIT_LISTED"}),
        ({"git_variables": ("LISTED",), "isolate_git": True}, {"LISTED"}),
    ],
)
async def test_git_inherits_only_the_listed_variables(host, web, monkeypatch, settings, expected):
    wrapper = host / "git"
    wrapper.write_text('#!/bin/sh\nenv > "$0.env"\nexit 1\n')
    wrapper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{host}:{os.environ['PATH']}")
    for name in ("LISTED", "GIT_LISTED", "OTHER"):
        monkeypatch.setenv(name, "marked")
    with pytest.raises(ArtifactError):
        await fetch(host, web, "git::http://localhost:PORT/x", settings)
    lines = (host / "git.env").read_text().splitlines()
    assert {line.partition("=")[0] for line in lines if line.endswith("=marked")} == expected


async def test_isolated_git_does_not_use_the_agents_ssh_keys(host, web, monkeypatch):
    """`ssh -G` prints the settings that it would use, and does not connect."""
    wrapper = host / "ssh"
    wrapper.write_text('#!/bin/sh\n/usr/bin/ssh -G "$@" > "$0.settings"\nexit 1\n')
    wrapper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{host}:{os.environ['PATH']}")
    with pytest.raises(ArtifactError):
        await fetch(host, web, "git::ssh://git@localhost:PORT/x", {"isolate_git": True})
    settings = (host / "ssh.settings").read_text().splitlines()
    assert [line for line in settings if line.startswith("identityfile")] == ["identityfile none"]
    assert "identityagent none" in settings
    assert {"hostname 127.0.0.1", "hostname ::1"} & set(settings)


# Fields of `volume` and of `volume_mount`, and part of the error or of the output of a root task.
VOLUMES = [
    ({"source": "/etc"}, {}, "not on this node"),
    ({"source": "data", "per_alloc": True}, {}, "not on this node"),
    ({"source": "data", "type": "csi"}, {}, "not on this node"),
    ({"source": "data"}, {"volume": "/etc"}, "not declared in the group"),
    ({"source": "agent"}, {}, "the agent's files"),
    ({"source": "swapped"}, {}, "a symlink points outside"),
    ({"source": "all"}, {"propagation_mode": "bidirectional"}, "is not bidirectional"),
    ({"source": "data"}, {"destination": "../.."}, "cannot be mounted at the task's root"),
    ({"source": "all", "read_only": False}, {"read_only": False}, "Read-only"),
    # Only the scheduler, CSI plugins or Docker's relabeling use these.
    (
        {"source": "all", "name": "/", "sticky": True, "access_mode": "rw", "attachment_mode": "rw", "mount_options": None},
        {"se_linux_label": "Z"},
        "Read-only",
    ),
]  # fmt: skip


def test_every_volume_option_has_a_row():
    for index, schema in enumerate((VolumeRequest, VolumeMount)):
        names = {field.name for field in msgspec.structs.fields(schema)}
        assert_covered(names, set().union(*(row[index] for row in VOLUMES)))


def test_an_ordinary_token_cannot_register_a_host_path_as_a_volume():
    assert not {"host-volume-register", "host-volume-write"} & {*NAMESPACE_POLICIES["write"]}


@pytest.mark.parametrize(("volume", "mount", "expected"), VOLUMES, ids=str)
async def test_a_volume_cannot_reach_what_its_row_states(host, volume, mount, expected):
    (host / "data").mkdir()
    (host / "data/swapped").symlink_to(host.parent)
    on_node = {
        "all": HostVolumeInfo(path=str(host), read_only=True),
        "agent": HostVolumeInfo(path=f"{host}/agent"),
        "data": HostVolumeInfo(path=f"{host}/data"),
        "swapped": HostVolumeInfo(path=f"{host}/data/swapped"),
    }
    mounting = task(volume_mounts=[VolumeMount(**{"volume": "v", "destination": "/v", **mount})])
    alloc = allocation(
        mounting, group={"volumes": {"v": VolumeRequest(**{"type": "host", **volume})}}
    )
    driver = exec_tasks.make_driver(private=PrivatePaths(secrets=(f"{host}/agent",)))
    try:
        volumes = task_volumes(alloc, mounting, on_node, str)
        config = exec_tasks.make_task(host.parent, "touch /v/x 2>&1", user="root", volumes=volumes)
        await exec_tasks.run(driver, config)
        outcome = plain_tasks.log_text(host.parent)
    except (SetupError, DriverError) as error:
        outcome = error.message
    assert expected in outcome
