"""Every release's data directory and saved snapshot load without data loss."""

import contextlib
import json
import tarfile
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.leftovers import remove_folder
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm.formats import HIGHEST
from nomadpy.models.allocations.written_file import decode_saved
from nomadpy.models.stacks.stack import StoredStack
from nomadpy.models.stacks.variables import RECORD_PREFIX, saved_path
from nomadpy.pki.keyring import Keyring
from nomadpy.simulator.scratch_restore import verify
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.operations.deletions import load_deletions
from nomadpy.stacks.operations.redeploy import plan_redeploy
from nomadpy.state.persistence import persist
from tests.support.csi_cluster import with_volume
from tests.support.network_namespaces import own_host
from tests.support.real_cluster import job, shell
from tests.support.upgrade import transient_rows
from tests.support.upgrade.dumping_agent import dump_rows
from tests.support.upgrade.one_node import TOKEN, api_state, run_csi_plugin, running

RECORDED = sorted((Path(__file__).parent / "recorded").glob("*.tar.xz"))
# Fields that a node reports at each start, and those derived from them.
VOLATILE_PATHS = {"/v1/nodes"}
# An agent reports its allocations again after a restart.
REWRITTEN_FIELDS = {"ModifyIndex", "ModifyTime"}
# Blocked evaluations are retried on this machine's nodes, and deployments report the result.
REEVALUATED_FIELDS = {"SnapshotIndex", "ClassEligibility", "FailedTGAllocs", "WaitsFor"}

LATEST = Path(__file__).parent / "recorded/8cf0ff6.tar.xz"
THIRD_RELEASE = Path(__file__).parent / "recorded/d3f5f84.tar.xz"
FORMAT_13 = Path(__file__).parent / "recorded/cc75a02.tar.xz"
# These have `full/`, with a row in every table.
WITH_EVERY_TABLE = [
    Path(__file__).parent / f"recorded/{commit}.tar.xz"
    for commit in (
        "8cf0ff6",
        "36d8479",
        "e29ff51",
        "6dcfe89",
        "8c33f22",
        "cc75a02",
        "a8e1baa",
        "f042360",
        "2b10440",
        "2f6839c",
        "221f390",
    )
]

pytestmark = pytest.mark.real_time


@pytest.fixture(
    params=[
        pytest.param(f, marks=() if f == LATEST else pytest.mark.rotating(6)) for f in RECORDED
    ],
    ids=lambda file: file.name.partition(".")[0],
)
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """A directory with a release's `data`, `saved.snap` and `told.json`."""
    with tarfile.open(request.param) as archive:
        # Debian 12's Python has no extraction filters.
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with own_host():
        yield tmp_path
    remove_folder(tmp_path)


def missing(before: Any, now: Any, at: str = "") -> list[str]:
    """Return where `now` lacks or changes part of `before`. Newer fields and new evaluations are allowed."""
    if isinstance(before, dict) and isinstance(now, dict):
        kept = before.keys() - REWRITTEN_FIELDS
        if before.get("Status") == "blocked" or "WaitsFor" in before:
            kept -= REEVALUATED_FIELDS
        if ".Attachments[" in at:
            # It ends with the error of the latest attempt.
            kept -= {"WaitingFor"}
        if at.startswith("/v1/network/status.Nodes"):
            # These depend on the kernel of this machine.
            kept -= {"Backend", "Problem"}
        if before.get("JobID", before.get("ID")) == "yearly":
            # The periodic job runs again if a year has begun since the recording.
            kept -= {"Children", "Health"}
        if before.get("ID") == "wiki-dump":
            # 0.3.0 reported this schedule as healthy, although it is scaled to zero.
            kept -= {"Health"}
        if at.startswith("/v1/framework-roles"):
            # These count that run too.
            kept -= {"Used", "Share"}
        if at.endswith(".Health"):
            # These follow the nodes and evaluations of this start. The state and the last run must not change.
            kept -= {"Since", "Reason"}
        return [line for key in kept for line in missing(before[key], now.get(key), f"{at}.{key}")]
    if isinstance(before, list) and isinstance(now, list):
        if len(before) == len(now):
            return [
                line
                for i, item in enumerate(before)
                for line in missing(item, now[i], f"{at}[{i}]")
            ]
        if all("ID" in item for item in before):
            by_id = {item["ID"]: item for item in now}
            return [
                line
                for item in before
                for line in missing(item, by_id.get(item["ID"]), f"{at} {item['ID']}")
            ]
    return [] if before == now else [f"{at}: was {before!r}, is {now!r}"]


def token_of(recorded: dict[str, Any]) -> str:
    """Return the token that was used for the recording."""
    return TOKEN if "/v1/acl/tokens" in recorded else ""


def missing_data(recorded: dict[str, Any], now: dict[str, Any]) -> list[str]:
    return [
        line
        for path, response in recorded.items()
        if path not in VOLATILE_PATHS
        for line in missing(response, now.get(path), path)
    ]


def check(recorded: dict[str, Any], now: dict[str, Any]) -> None:
    lost = missing_data(recorded, now)
    assert not lost, "\n".join(lost)


def check_soon(recorded: dict[str, Any], api: ApiClient) -> None:
    """A returning node triggers evaluations, which briefly make finished jobs pending."""
    with contextlib.suppress(TimeoutError):
        until(
            lambda: not missing_data(recorded, api_state(api)),
            seconds=20,
            what="the recorded answers",
        )
        return
    check(recorded, api_state(api))


def apply_new_defaults(recorded: dict[str, Any]) -> None:
    """Expect the changes that finalization makes."""
    if scheduler := recorded.get("/v1/operator/scheduler/configuration"):
        del scheduler["Index"]
        scheduler["SchedulerConfig"]["MemoryOversubscriptionEnabled"] = True


def take_histories(recorded: dict[str, Any]) -> dict[str, Any]:
    """Remove the stacks' records from what must stay unchanged, and return each one's fields by the stack's name."""
    prefix = f"/v1/var/{RECORD_PREFIX}"
    names = [path.removeprefix(prefix) for path in recorded if path.startswith(prefix)]
    return {
        name: json.loads(recorded[prefix + name].pop("Items")["record"])
        for name in names
        if "/" not in name
    }


def check_moved_histories(records: dict[str, Any], api: ApiClient) -> None:
    """Each release and its images are in the table, and the record has kept everything else."""
    for name, record in records.items():
        stack = until(partial(api.get, f"/v1/stack/{name}"), seconds=20, what="the history to move")
        history = msgspec.json.encode(msgspec.convert(stack, StoredStack).history())
        rest = json.loads(api.get(f"/v1/var/{RECORD_PREFIX}{name}")["Items"]["record"])
        assert "releases" not in rest
        assert not changed_fields(record, rest | json.loads(history))


def test_data_directory_loads_without_loss(stored: Path) -> None:
    recorded = json.loads((stored / "told.json").read_text())
    assert len(recorded) > 40
    node = recorded["/v1/nodes"][0]["ID"]
    with running(stored / "data", token=token_of(recorded)) as api:
        assert [n["ID"] for n in api.get("/v1/nodes")] == [node]
        check_soon(recorded, api)
        assert api.put("/v1/cluster/finalize", {})["LogFormat"] == HIGHEST
    apply_new_defaults(recorded)
    records = take_histories(recorded)
    # Repeat with the data that this version wrote.
    with running(stored / "data", token=token_of(recorded)) as api:
        check_soon(recorded, api)
        check_moved_histories(records, api)


@pytest.mark.parametrize("stored", [THIRD_RELEASE, LATEST], indirect=True, ids=["third", "latest"])
def test_a_recorded_subnet_image_and_csi_volume_are_still_usable(stored: Path) -> None:
    with running(stored / "data", token=TOKEN) as api:
        (node,) = api.get("/v1/network/status")["Nodes"]
        assert node["Subnet"] == "10.160.0.0/24"
        assert {tuple(image["Nodes"]) for image in api.get("/v1/images")} == {(node["ID"],)}
        assert [a["State"] for a in api.get("/v1/volume/csi/disk")["Attachments"]] == ["attached"]
        try:
            run_csi_plugin(api, stored)
            # The plugin mounts the volume only if it receives the recorded secret.
            reader = with_volume(shell("grep precious data/rows"), "disk")
            api.put("/v1/jobs", {"Job": job("reader", reader, kind="batch")})
            until(
                lambda: api.get("/v1/job/reader/summary")["Summary"]["group"]["Complete"],
                seconds=60,
                what="a job to read the volume",
            )
        finally:
            api.delete("/v1/job/plugin")
            until(
                lambda: all(
                    a["ClientStatus"] != "running" for a in api.get("/v1/job/plugin/allocations")
                ),
                seconds=60,
                what="the plugin to stop",
            )


@pytest.mark.rotating(6)
@pytest.mark.parametrize("stored", [FORMAT_13, LATEST], indirect=True, ids=["13", "latest"])
def test_recorded_grants_pins_projects_and_deletions_are_still_usable(stored: Path) -> None:
    with (
        running(stored / "data", token=TOKEN) as api,
        contextlib.closing(Client(Settings(f"http://{api.address}", token=TOKEN))) as client,
    ):
        assert [grant["Access"] for grant in api.get("/v1/grants")] == ["cap=net_admin"]
        (plan,) = plan_redeploy(client, "wiki")
        jobs = {text.id: text.job for text in plan.checked.stack.jobs}
        assert "0 0 0 1 1 * 2099" in str(jobs["wiki-dump"]["Periodic"])
        (pin,) = read_stack(client, "default", "wiki").history.pins.values()
        assert pin.digest in str(jobs["wiki-web"])
        assert pin.reference in [image["Origin"] for image in api.get("/v1/images")]
        (deletion,) = load_deletions(client, read_stack(client, "default", "gone"))
        assert [volume.name for volume in deletion.volumes] == ["gone-data"]
        path = saved_path("edited", "editor", "/app.conf")
        assert decode_saved(path, api.get(f"/v1/var/{path}")["Items"]).content == b"written\n"


def test_a_saved_snapshot_passes_verification(stored: Path) -> None:
    recorded = json.loads((stored / "told.json").read_text())
    with (stored / "saved.snap").open("rb") as file:
        assert verify(file, Keyring())["Variables"] >= len(recorded["/v1/vars"]) > 0


def test_saved_snapshot_restores_without_loss(stored: Path) -> None:
    recorded = json.loads((stored / "told.json").read_text())
    apply_new_defaults(recorded)
    records = take_histories(recorded)
    # Snapshots have no files of allocations or runs, and the new cluster keeps its own join credentials.
    not_restored = ("/v1/client/", "/output?", "/stdout", "/v1/cluster/")
    kept = {
        path: response
        for path, response in recorded.items()
        if not any(fragment in path for fragment in not_restored)
    }
    with running(stored / "new", token=token_of(recorded)) as api:
        body = (stored / "saved.snap").read_bytes()
        request = urllib.request.Request(
            f"http://{api.address}/v1/operator/snapshot",
            body,
            {"X-Nomad-Token": api.token} if api.token else {},
            method="PUT",
        )
        with urllib.request.urlopen(request) as response:
            assert response.status == 200
        check(kept, api_state(api, logs=False))
        check_moved_histories(records, api)


def changed_fields(before, now, at=""):
    """Like `missing`, without its exceptions: only new fields are allowed."""
    if isinstance(before, dict) and isinstance(now, dict):
        return [
            line
            for key in before
            for line in changed_fields(before[key], now.get(key), f"{at}.{key}")
        ]
    if isinstance(before, list) and isinstance(now, list) and len(before) == len(now):
        return changed_fields(dict(enumerate(before)), dict(enumerate(now)), at)
    return [] if before == now else [f"{at}: was {before!r}, is {now!r}"]


@pytest.mark.parametrize("stored", WITH_EVERY_TABLE, indirect=True, ids=lambda file: file.name[:7])
def test_every_tables_rows_load_from_a_snapshot_and_from_the_log(stored):
    full = stored / "full"
    recorded = json.loads((full / "rows.json").read_text())
    assert all(recorded["tables"].values())
    snapshot = persist.read([(full / "state.bin").read_bytes()], SCHEMA).snapshot
    assert not changed_fields(recorded, json.loads(dump_rows(snapshot)))

    options = {"dump": str(recorded["index"]), "settings": transient_rows.CONFIGURATION}
    with running(full / "data", token=TOKEN, client=False, **options):
        until((full / "replayed.json").exists, seconds=60, what="the log to be replayed")
    assert not changed_fields(recorded, json.loads((full / "replayed.json").read_text()))
