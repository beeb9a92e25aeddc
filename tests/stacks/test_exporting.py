"""What an export contains, and which archives and streams it rejects."""

import io
import os
import subprocess
import tarfile
from unittest import mock

import pytest
import yaml

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.moving import decode_events
from nomadpy.jobspec.data_mounts import DataMount
from nomadpy.models.allocations.written_file import WrittenFile
from nomadpy.models.image_pins import ImagePin
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.exporting.archives import check_archive
from nomadpy.stacks.exporting.compose_files import load_script, override_file
from nomadpy.stacks.exporting.export import Export, _write_rest
from nomadpy.stacks.exporting.plan import plan_export
from nomadpy.stacks.record import Record


def job(name, mounts, **config):
    task = {
        "Name": name,
        "Driver": "docker",
        "Config": {"image": "a", **config},
        "VolumeMounts": [{"Volume": key, "Destination": path} for key, path in mounts.items()],
    }
    volumes = {key: {"Type": "host", "Source": key} for key in mounts}
    return {
        "ID": f"shop-{name}",
        "TaskGroups": [{"Name": name, "Volumes": volumes, "Tasks": [task]}],
    }


def state(jobs, nodes, **record):
    volumes = [{"ID": name, "Name": name, "NodeID": node} for name, node in nodes.items()]
    return StackState("shop", "default", {j["ID"]: j for j in jobs}, volumes, Record(**record))


def services(plan):
    return yaml.safe_load(override_file(plan, "1"))["services"]


@pytest.mark.parametrize(
    ("node", "expected"), [("n1", [["files", "rows"]]), ("n2", [["rows"], ["files"]])]
)
def test_one_host_captures_at_once_and_otherwise_the_database_is_first(node, expected):
    jobs = [job("web", {"files": "/uploads"}), job("db", {"rows": "/var/lib/postgresql/data"})]
    plan = plan_export(state(jobs, {"files": "n1", "rows": node}), [])
    assert [sorted(part.name for part in parts) for parts in plan.captures] == expected


def test_a_stack_that_is_down_keeps_its_mounts_and_its_databases_version():
    writer = DataMount("my-db", "/rows", "volume", "shop-rows--2", read_only=False)
    down = state(
        [],
        {"shop-rows": "n1", "shop-rows--2": "n1"},
        left_mounts={"shop-my-db": [writer]},
        left_readers={"shop-web": [writer._replace(task="web", read_only=True)]},
        kept_pins={"my-db": ImagePin(tag="postgres:latest", digest="sha256:1")},
    )
    plan = plan_export(down, [], ["my_db", "web"])
    written = services(plan)
    assert written["my_db"]["image"] == "postgres@sha256:1"
    assert [(m["source"], m["read_only"]) for s in written.values() for m in s["volumes"]] == [
        ("shop-rows-2-1", False),
        ("shop-rows-2-1", True),
    ]
    assert plan.omissions == ['the volume "shop-rows", which the stack does not mount']


def test_instances_never_share_what_was_one_instances_volume():
    plan = plan_export(state([job("db", {"own": "/own"})], {"own[1]": "n1", "own[0]": "n1"}), [])
    assert {part.name for part in plan.parts} == {"own-0", "own-1"}
    (service,) = services(plan).values()
    assert (service["scale"], [mount["source"] for mount in service["volumes"]]) == (1, ["own-0-1"])


def test_data_outside_the_volumes_is_named():
    jobs = [job("db", {"rows": "/rows", "csi": "/csi"}, volumes=["/srv/media:/media"])]
    omissions = plan_export(state(jobs, {"rows": "n1"}), []).omissions
    assert ['"csi"' in omissions[0], "/srv/media" in omissions[1]] == [True, True]


def test_a_written_files_names_stay_text():
    path = "/a/$(reboot) ${HOME}"
    plan = plan_export(state([], {}), [WrittenFile(task="web", path=path, content=b"x")])
    assert 'files="shop-web-a-reboot-home"' in load_script(plan, "1")
    assert services(plan)["web"]["volumes"][0]["target"] == "/a/$$(reboot) $${HOME}"


def test_a_written_file_that_cannot_be_fetched_fails_the_export():
    with pytest.raises(CliError, match="Cannot export what"):
        plan_export(state([], {}), [WrittenFile(task="web", path="/a")])


@pytest.fixture
def load(tmp_path):
    """Write an export, and return a function that runs its script. A stand-in for Docker records its calls."""
    for name in ("bin", "export", "project"):
        (tmp_path / name).mkdir()
    docker = tmp_path / "bin/docker"
    docker.write_text('#!/bin/sh\necho "$1" >>../docker-calls\n')
    docker.chmod(0o755)
    plan = plan_export(state([], {}), [WrittenFile(task="web", path="/a", content=b"x")])
    _write_rest(mock.Mock(), Export(plan, []), tmp_path / "export")

    def run(script="../export/load.sh", **variables):
        env = {"PATH": f"{docker.parent}:{os.environ['PATH']}", **variables}
        return subprocess.run(
            ["sh", script], cwd=tmp_path / "project", env=env, capture_output=True, text=True
        )

    return run


@pytest.mark.parametrize("name", ["compose.override.yaml", "shop-web-a.tar.gz"])
def test_the_script_names_a_truncated_file_and_loads_nothing(tmp_path, load, name):
    path = tmp_path / "export" / name
    path.write_bytes(path.read_bytes()[:-20])
    result = load()
    assert result.returncode == 1
    assert f"{name}: FAILED" in result.stderr
    assert not (tmp_path / "docker-calls").exists()
    assert not list((tmp_path / "project").iterdir())


def test_a_truncated_script_fails_and_loads_nothing(tmp_path, load):
    script = tmp_path / "export/load.sh"
    script.write_text(script.read_text().partition("docker version")[0])
    assert load().returncode != 0
    assert not (tmp_path / "docker-calls").exists()


def test_the_script_finds_its_export_whatever_cdpath_is(tmp_path, load):
    (tmp_path / "export").rename(tmp_path / "project/export")
    result = load("export/load.sh", CDPATH=".")
    assert result.returncode == 0, result.stderr
    assert "target: /a" in (tmp_path / "project/compose.override.yaml").read_text()


def archive(path, *members):
    with tarfile.open(path, "w:gz") as packed:
        for name, kind, target in (("data", tarfile.DIRTYPE, ""), *members):
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, target
            packed.addfile(member, io.BytesIO())
    return path


FILE, LINK = ("data/file", tarfile.REGTYPE, ""), ("data/link", tarfile.SYMTYPE, "/etc")


@pytest.mark.parametrize(
    "member",
    [
        ("/etc/file", tarfile.REGTYPE, ""),
        ("data/../file", tarfile.REGTYPE, ""),
        ("data/..", tarfile.DIRTYPE, ""),
        ("data/link/file", tarfile.REGTYPE, ""),
        ("data/link", tarfile.REGTYPE, ""),
        ("data/hard", tarfile.LNKTYPE, "/etc/passwd"),
        ("data/hard", tarfile.LNKTYPE, "data/link"),
        ("data/disk", tarfile.BLKTYPE, ""),
    ],
)
def test_an_archive_that_reaches_outside_its_root_is_rejected(tmp_path, member):
    assert check_archive(archive(tmp_path / "good", FILE, LINK), "file") == 3
    with pytest.raises(CliError, match="is invalid"):
        check_archive(archive(tmp_path / "bad", FILE, LINK, member))


def test_a_link_is_never_mounted_as_a_file_and_a_truncated_archive_is_rejected(tmp_path):
    path = archive(tmp_path / "archive", FILE, LINK)
    with pytest.raises(CliError, match="not a regular file"):
        check_archive(path, "link")
    path.write_bytes(path.read_bytes()[:-4])
    with pytest.raises(CliError, match="is invalid"):
        check_archive(path)


@pytest.mark.parametrize(
    ("end", "reason"),
    [
        (b"", "ended early"),
        (b'{"Kind":"data","Size":9}\nshort', "ended early"),
        (b"no space", "no space"),
    ],
)
def test_a_stream_that_ends_is_an_error(end, reason):
    body = b'{}\n{"Kind":"data","Size":3}\na\nb' + end
    events = decode_events((bytes([byte]) for byte in body), "exporting")
    assert next(events)[1] == b"a\nb"
    with pytest.raises(CliError, match=reason):
        next(events)
