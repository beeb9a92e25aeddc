"""`volume ...`: specification files, requests and output."""

import io
import json
import pathlib
import sys
from typing import Any

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.files.volume_spec import EXAMPLE_HCL, EXAMPLE_JSON, read_spec
from tests.support.cli.faking import fake_agent, run, sequence

ID = "80b4ad5e-3cc9-b5c4-3c62-a2f35a1a0a4f"
NODE = "d87c86d7-d22b-f811-c329-09e263995e86"
VOLUME = {
    "Namespace": "default",
    "ID": ID,
    "Name": "data",
    "PluginID": "mkdir",
    "NodePool": "default",
    "NodeID": NODE,
    "RequestedCapacityMinBytes": 0,
    "RequestedCapacityMaxBytes": 0,
    "CapacityBytes": 0,
    "RequestedCapabilities": [
        {"AttachmentMode": "file-system", "AccessMode": "single-node-writer"}
    ],
    "HostPath": f"/volumes/{ID}",
    "State": "ready",
    "CreateIndex": 7,
    "CreateTime": 1_795_393_104_553_227_679,
    "ModifyIndex": 9,
    "ModifyTime": 1_795_393_104_553_227_679,
}
STUB = {
    key: VOLUME[key]
    for key in (
        "Namespace",
        "ID",
        "Name",
        "PluginID",
        "NodePool",
        "NodeID",
        "CapacityBytes",
        "State",
    )
}
OTHER = {**STUB, "ID": "80b4ffff-0000-0000-0000-000000000000", "Name": "logs"}
LIST = "GET /v1/volumes"
READ = f"GET /v1/volume/host/{ID}"
CREATE = "PUT /v1/volume/host/create"
NODE_ROUTES = {f"GET /v1/node/{NODE}": {"HostVolumes": {"data": {"ID": ID}}}}

SPEC = """
name         = "data"
type         = "host"
plugin_id    = "mkdir"
capacity_min = "1GiB"
capacity_max = 5000000000
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}
capability {
  access_mode     = "single-node-multi-writer"
  attachment_mode = "file-system"
}
constraint {
  attribute = "${attr.kernel.name}"
  operator  = "!="
  value     = "plan9"
}
parameters {
  mode  = "0700"
  depth = 3
}
"""


def test_an_hcl_specification_is_converted_to_api_form() -> None:
    assert read_spec(SPEC, name="volume.hcl") == {
        "Name": "data",
        "PluginID": "mkdir",
        "RequestedCapacityMinBytes": 1 << 30,
        "RequestedCapacityMaxBytes": 5_000_000_000,
        "RequestedCapabilities": [
            {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"},
            {"AccessMode": "single-node-multi-writer", "AttachmentMode": "file-system"},
        ],
        "Constraints": [{"LTarget": "${attr.kernel.name}", "Operand": "!=", "RTarget": "plan9"}],
        "Parameters": {"mode": "0700", "depth": "3"},
    }


def test_a_specification_may_be_json_or_the_body_of_a_request() -> None:
    example = read_spec(EXAMPLE_HCL, name="x")
    assert read_spec(json.dumps(EXAMPLE_JSON), name="x") == example
    assert read_spec(json.dumps({"Volume": example}), name="x") == example


@pytest.mark.parametrize(
    ("text", "bytes_"),
    [("7", 7), ('"7"', 7), ('"1k"', 1000), ('"1KiB"', 1024), ('"1.5 GB"', 1_500_000_000)],
)
def test_sizes_are_decimal_by_default(text: str, bytes_: int) -> None:
    assert read_spec(f"capacity = {text}", name="x") == {"CapacityBytes": bytes_}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('nam = "x"', 'Did you mean "name"?'),
        ("capability = 3", "capability must be a block"),
        (
            'capability { mode = "x" }',
            "unknown field 'mode' in capability. Valid fields: access_mode",
        ),
        ('capacity_min = "much"', 'capacity_min must be a size such as "10GiB"'),
        ('type = "nfs"', 'unsupported type "nfs"'),
        ("name = [1]", "name must be a string"),
        ("parameters = 3", "parameters must be a block"),
        ('name = "x', "spec:1"),
        ("{", "is not valid JSON"),
        ("{" * 100_000, "is not valid JSON"),
        ('{"Volume": 3}', "unknown host volume field 'Volume'"),
    ],
)
def test_specification_errors_include_their_position(text: str, message: str) -> None:
    with pytest.raises(CliError) as caught:
        read_spec(text, name="spec")
    assert message in str(caught.value)
    assert str(caught.value).startswith("spec")


def test_create_sends_the_volume_waits_for_its_node_and_shows_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    spec = tmp_path / "volume.hcl"
    spec.write_text(SPEC)
    routes: dict[str, Any] = {
        CREATE: {"Volume": VOLUME, "Warnings": "", "Index": 9},
        f"GET /v1/node/{NODE}": sequence(
            {"HostVolumes": None}, NODE_ROUTES[f"GET /v1/node/{NODE}"]
        ),
        READ: VOLUME,
    }
    with fake_agent(routes, monkeypatch) as agent:
        status, out, err = run(capsys, "volume", "create", str(spec))
        assert status == 0
        assert agent.requests_to(CREATE)[0][1] == {"Volume": read_spec(SPEC, name="x")}
        assert [query for query, _ in agent.requests_to(f"GET /v1/node/{NODE}")][1]["index"] == "7"
    lines = out.splitlines()
    assert lines[0] == f"==> Created host volume data with ID {ID}"
    assert lines[1] == '  ✓ Host volume "80b4ad5e" ready'
    assert "    Name      = data" in lines
    assert "    State     = ready" in lines
    assert f"    Host Path = /volumes/{ID}" in lines
    assert "Data: on one host only. No off-site backup" in err
    assert "nomadpy volume replica enable data" in err


def test_create_succeeds_for_a_token_that_cannot_read_nodes(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(SPEC))
    routes = {
        CREATE: {"Volume": VOLUME},
        f"GET /v1/node/{NODE}": (403, "Permission denied"),
        READ: VOLUME,
    }
    with fake_agent(routes, monkeypatch):
        status, _, err = run(capsys, "volume", "create", "-")
    assert status == 0
    assert err.startswith("Data: ")


@pytest.mark.parametrize(
    ("node", "state", "expected_status"),
    [
        ((403, "Permission denied"), "pending", 0),
        (NODE_ROUTES[f"GET /v1/node/{NODE}"], "unavailable", 0),
        ({"HostVolumes": None}, "pending", 1),
    ],
    ids=["cannot read nodes", "node is down", "never reported"],
)
def test_a_volume_that_is_not_ready_is_not_reported_as_ready(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    node: Any,
    state: str,
    expected_status: int,
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(SPEC))
    volume = VOLUME | {"State": state}
    routes = {CREATE: {"Volume": volume}, f"GET /v1/node/{NODE}": node, READ: volume}
    with fake_agent(routes, monkeypatch):
        status, out, err = run(capsys, "volume", "create", "-")
    assert (status, "ready" in out) == (expected_status, False)
    assert "has not reported it" in err if status else f"is {state}" in out


def test_create_reads_stdin_and_can_detach(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO('name = "data"\nnamespace = "prod"'))
    reply = {"Volume": VOLUME, "Warnings": "small", "Index": 9}
    with fake_agent({CREATE: reply}, monkeypatch) as agent:
        status, out, _ = run(capsys, "volume", "create", "-detach", "-id", ID, "-")
        assert status == 0
        query, body = agent.requests_to(CREATE)[0]
        assert query == {"namespace": "prod"}
        assert body["Volume"]["ID"] == ID
    assert out == f"Warning: small\n==> Created host volume data with ID {ID}\n"


def test_create_reports_server_and_file_errors(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    spec = tmp_path / "volume.hcl"
    spec.write_text(SPEC)
    with fake_agent({CREATE: (400, 'no node is available for volume "data"')}, monkeypatch):
        status, _, err = run(capsys, "volume", "create", str(spec))
        assert (status, 'no node is available for volume "data"' in err) == (1, True)
    status, _, err = run(capsys, "volume", "create", str(tmp_path / "none.hcl"))
    assert (status, "no such file" in err) == (1, True)
    (tmp_path / "binary.hcl").write_bytes(b"\xff\xfe?")
    status, _, err = run(capsys, "volume", "create", str(tmp_path / "binary.hcl"))
    assert (status, "is neither valid UTF-8" in err) == (1, True)


def test_register_sends_the_volume_and_confirms(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    spec = tmp_path / "volume.json"
    spec.write_text(json.dumps({"name": "data", "node_id": NODE, "host_path": "/srv/data"}))
    route = "PUT /v1/volume/host/register"
    with fake_agent({route: {"Volume": VOLUME}, READ: VOLUME, **NODE_ROUTES}, monkeypatch) as agent:
        status, out, _ = run(capsys, "volume", "register", str(spec))
        assert status == 0
        assert agent.requests_to(route)[0][1]["Volume"]["HostPath"] == "/srv/data"
    assert out.startswith(f"==> Registered host volume data with ID {ID}\n")


def hosts(*rows):
    """Answer the list of host volumes with these, and that of CSI volumes with none."""
    return lambda query, _: list(rows) if query["type"] == "host" else []


def test_status_lists_volumes_and_shows_one(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    parameters = {**VOLUME, "Parameters": {"mode": "0700"}}
    with fake_agent({LIST: hosts(STUB, OTHER), READ: parameters}, monkeypatch) as agent:
        out = run(capsys, "volume", "status", "-type=host", "-node-pool=default")[1]
        assert out.splitlines() == [
            "ID        Name  Namespace  Plugin ID  Node ID   Node Pool  State",
            "80b4ad5e  data  default    mkdir      d87c86d7  default    ready",
            "80b4ffff  logs  default    mkdir      d87c86d7  default    ready",
        ]
        assert agent.requests_to(LIST)[0][0] == {"type": "host", "node_pool": "default"}
        assert json.loads(run(capsys, "volume", "status", "-json")[1]) == [STUB, OTHER]
        for target in (ID, "80b4a", "data"):
            out = run(capsys, "volume", "status", target)[1]
            assert f"ID        = {ID}" in out
            assert "Capacity  = 0 B" in out
            assert "Capabilities\nAccess Mode         Attachment Mode\nsingle-node-writer" in out
            assert "Parameters\nmode = 0700" in out
            assert out.rstrip().endswith("Allocations\nNo allocations placed")
        assert "Allocations" not in run(capsys, "volume", "status", "-short", "data")[1]
        assert json.loads(run(capsys, "volume", "status", "-json", "data")[1]) == parameters
        status, _, err = run(capsys, "volume", "status", "80b4")
        assert (status, "matches multiple volumes" in err) == (1, True)
        status, _, err = run(capsys, "volume", "status", "zz")
        assert (status, 'or name "zz" in namespace default' in err) == (1, True)
        assert run(capsys, "volume", "status", "-type=nfs")[0] == 1
    with fake_agent({LIST: []}, monkeypatch):
        assert run(capsys, "volume", "status")[1] == "No dynamic host volumes\n"


def test_delete_sends_the_volume_id_and_confirms(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    route = f"DELETE /v1/volume/host/{ID}/delete"
    with fake_agent({LIST: hosts(STUB), route: {"Index": 9}}, monkeypatch) as agent:
        out = run(capsys, "volume", "delete", "data")[1]
        assert out == f'Successfully deleted volume "{ID}"!\n'
        run(capsys, "volume", "delete", "-force", ID)
        assert [query for query, _ in agent.requests_to(route)] == [
            {"namespace": "default"},
            {"namespace": "default", "force": "true"},
        ]
    with fake_agent({LIST: [STUB], route: (400, "volume is in use")}, monkeypatch):
        status, _, err = run(capsys, "volume", "delete", "data")
        assert (status, "volume is in use" in err) == (1, True)


def test_claims_are_listed_and_deleted(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    claim = {
        "ID": "c0ffee00-3cc9-b5c4-3c62-a2f35a1a0a4f",
        "Namespace": "default",
        "JobID": "db",
        "TaskGroupName": "group",
        "AllocID": "a1a1a1a1-3cc9-b5c4-3c62-a2f35a1a0a4f",
        "VolumeID": ID,
        "VolumeName": "data",
    }
    route = f"DELETE /v1/volumes/claim/{claim['ID']}"
    with fake_agent({"GET /v1/volumes/claims": [claim], route: {"Index": 1}}, monkeypatch) as agent:
        out = run(capsys, "volume", "claim", "list", "-job=db", "-volume-name", "data")[1]
        assert out.splitlines()[1].split() == [
            "c0ffee00",
            "default",
            "db",
            "group",
            "data",
            "80b4ad5e",
            "a1a1a1a1",
        ]
        assert agent.requests_to("GET /v1/volumes/claims")[0][0] == {
            "job_id": "db",
            "volume_name": "data",
        }
        out = run(capsys, "volume", "claim", "delete", "c0ffee")[1]
        assert out == f'Volume claim "{claim["ID"]}" successfully deleted\n'
    with fake_agent({"GET /v1/volumes/claims": []}, monkeypatch):
        assert run(capsys, "volume", "claim", "list")[1] == "No volume claims\n"
        status, _, err = run(capsys, "volume", "claim", "delete", "c0ffee")
        assert (status, "No volume claims match the prefix" in err) == (1, True)


def test_init_writes_an_example_that_create_accepts(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    monkeypatch.chdir(tmp_path)
    assert (
        run(capsys, "volume", "init")[1] == "Example volume specification written to volume.hcl\n"
    )
    assert run(capsys, "volume", "init", "-json", "mine.json")[0] == 0
    assert read_spec(pathlib.Path("volume.hcl").read_text(), name="x") == read_spec(
        pathlib.Path("mine.json").read_text(), name="x"
    )
    status, _, err = run(capsys, "volume", "init")
    assert (status, "already exists" in err) == (1, True)


def test_a_token_for_host_volumes_needs_no_csi_capability(capsys, monkeypatch):
    def listed(query, _):
        return [STUB] if query["type"] == "host" else (403, "Permission denied")

    routes = {LIST: listed, READ: VOLUME, f"DELETE /v1/volume/host/{ID}/delete": {"Index": 9}}
    with fake_agent(routes, monkeypatch):
        for words in (("status",), ("status", "data"), ("delete", "data")):
            status, out, err = run(capsys, "volume", *words)
            assert (status, ID[:8] in out) == (0, True), err


def test_creating_a_csi_volume_rejects_an_external_id(capsys, monkeypatch, tmp_path):
    spec = tmp_path / "volume.hcl"
    spec.write_text('type = "csi"\nid = "db"\nplugin_id = "p"\nexternal_id = "vol-1"\n')
    created = {"ID": "db", "ExternalID": "vol-2", "CreateIndex": 1, "ModifyIndex": 1}
    with fake_agent({"PUT /v1/volume/csi/db/create": {"Volumes": [created]}}, monkeypatch):
        status, _, err = run(capsys, "volume", "create", str(spec))
    assert (status, "nomadpy volume register" in err) == (1, True)


@pytest.mark.parametrize(
    ("enforcement", "expected"),
    [("project-quota", "yes, by a project quota"), ("pressure", "only under disk"), ("", "no\n")],
)
def test_status_shows_usage_and_whether_the_size_is_enforced(
    capsys, monkeypatch, enforcement, expected
):
    sizes = {"RequestedCapacityMaxBytes": 1 << 20, "UsedBytes": 2 << 20}
    volume = {**VOLUME, **sizes, "SizeEnforcement": enforcement}
    with fake_agent({LIST: hosts(STUB), READ: volume}, monkeypatch):
        out = run(capsys, "volume", "status", "data")[1]
    assert f"Max Size  = 1.0 MiB\nEnforced  = {expected}" in out
    assert "Used      = 2.0 MiB (over the limit)" in out


@pytest.mark.parametrize(
    ("plugin", "flags", "expected"),
    [
        ("mkdir", [], "permanently deleted"),
        ("mkdir", ["-force"], "unless its node was unreachable"),
        ("", [], "directory was kept"),
    ],
)
def test_delete_reports_what_happened_to_the_data(plugin, flags, expected, capsys, monkeypatch):
    routes = {LIST: hosts(STUB | {"PluginID": plugin}), f"DELETE /v1/volume/host/{ID}/delete": {}}
    with fake_agent(routes, monkeypatch):
        assert expected in run(capsys, "volume", "delete", *flags, "data")[2]


@pytest.mark.parametrize(("plugin", "verb"), [("mkdir", "create"), ("", "register")])
def test_scheduling_backups_keeps_the_rest_of_the_volume(plugin, verb, capsys, monkeypatch):
    policy = {"Schedule": "@daily", "TimeZone": "Europe/Berlin", "Keep": 14}
    volume = VOLUME | {"PluginID": plugin, "Parameters": {"mode": "0777"}, "Backup": policy}
    route = f"PUT /v1/volume/host/{verb}"
    routes = {LIST: hosts(STUB), f"GET /v1/volume/host/{ID}": volume, route: lambda _, body: body}
    with fake_agent(routes, monkeypatch) as agent:
        for words in ("-keep 3 data @hourly", "data off"):
            assert run(capsys, "volume", "backup", "schedule", *words.split())[0] == 0
    hourly, off = (body["Volume"] for _, body in agent.requests_to(route))
    assert hourly["Backup"] == policy | {"Schedule": "@hourly", "Keep": 3}
    assert hourly["Parameters"] == volume["Parameters"]
    assert hourly["HostPath"] == ("" if plugin else volume["HostPath"])
    assert off["Backup"] is None


@pytest.mark.parametrize("words", ["create -detach data", "schedule data off"])
def test_a_backup_command_prints_the_servers_warning(words, capsys, monkeypatch):
    volume, warnings = VOLUME | {"PluginID": "mkdir"}, {"Warnings": 'this leaves out "wal"'}
    routes = {
        LIST: hosts(STUB),
        f"GET /v1/volume/host/{ID}": volume,
        f"PUT /v1/volume/host/{ID}/backup": warnings,
        "PUT /v1/volume/host/create": {"Volume": volume} | warnings,
    }
    with fake_agent(routes, monkeypatch):
        code, _, errors = run(capsys, "volume", "backup", *words.split())
    assert (code, 'Warning: this leaves out "wal"' in errors) == (0, True)
