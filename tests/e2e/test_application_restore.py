"""Restoring a job with two volumes, with the real restic."""

import contextlib
import time
from pathlib import Path

import pytest

from nomadpy.api_client.client import Client
from nomadpy.api_client.settings import resolve_settings
from nomadpy.restore import volumes
from nomadpy.restore.application import apply, plan_application
from nomadpy.restore.journal import Part
from nomadpy.stacks.record import has_unfinished_restore
from tests.e2e.test_volume_backups import cluster, create  # noqa: F401
from tests.support.real_cluster import group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def test_writes_after_an_interrupted_restore_survive_its_rerun_and_undo(
    cluster,  # noqa: F811
    tmp_path,
    monkeypatch,
):
    for name, value in cluster.environment(cluster.servers[0]).items():
        monkeypatch.setenv(name, value)
    created = [create(cluster, tmp_path, name, 0) for name in "ab"]
    files = [Path(volume["HostPath"], "file") for volume in created]
    parts = [Part("volume", "default", volume["Name"], volume["ID"]) for volume in created]
    requests = {name: {"Name": name, "Type": "host", "Source": name} for name in "ab"}
    spec = job("shop", group(shell("exec sleep 3600"), Volumes=requests))
    events, interruptions = [], ['Restoring volume "b"']

    def listen(event):
        events.append(event)
        if event in interruptions:
            interruptions.clear()
            raise KeyboardInterrupt

    def run_and_write(text):
        cluster.any_api.put("/v1/jobs", {"Job": spec})
        for file in files:
            file.write_text(text)

    def restore(until_ns):
        plan = plan_application(client, "shop", until_ns)
        apply(client, plan, None)
        return plan.progress.undo_ns, [file.read_text() for file in files]

    with contextlib.closing(Client(resolve_settings({}), listener=listen)) as client:
        run_and_write("old")
        volumes.back_up_together(client, parts)
        run_and_write("current")
        volumes.run(client, parts[0], "backup")
        earlier_ns = time.time_ns()
        with pytest.raises(KeyboardInterrupt):
            restore(earlier_ns)
        assert "stays stopped" in events[-1]
        assert has_unfinished_restore(client, "default", "shop")
        run_and_write("new")
        undo_ns, contents = restore(earlier_ns)
        assert contents == ["old", "old"]
        assert restore(undo_ns)[1] == ["new", "new"]
