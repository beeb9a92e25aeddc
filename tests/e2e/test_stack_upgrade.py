"""Stacks that an earlier release deployed keep their mounts and data through an upgrade."""

import re
import sys

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import IMAGE
from tests.support.upgrade.joined_cluster import release
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]
RELEASE = "d3f5f849"


def test_deployed_stacks_keep_their_mounts_and_data(tmp_path, monkeypatch):
    old = release(RELEASE, tmp_path / "release")
    monkeypatch.chdir(old)
    monkeypatch.setenv("PYTHONPATH", str(old))
    with compose_site() as site:
        running, stopped, exposed = (
            App(site, tmp_path / name) for name in ("running", "stopped", "exposed")
        )
        for app in (running, stopped):
            app.write("large/file", "x" * 100_000)
            app.write("conf/file", "one")
            mounts = "./empty:/empty", "./large:/large", "named:/named", "./conf:/conf:ro"
            app.define({"a": service(*mounts)}, volumes={"named": {}})
            app.cli("up")
            app.sh("a", "for path in /empty /large /named; do echo kept > $path/row; done")
            app.write("empty/README", "added later")
        stopped.cli("down")
        exposed.write("Dockerfile", f"FROM {IMAGE}\nVOLUME /db /unused\n")
        for name in ("written", "untouched"):
            exposed.write(f"{name}/file", "one")
        mounts = "./written:/written", "./untouched:/untouched"
        exposed.define({"a": service(*mounts, build=".", environment=["V"], healthcheck={})})
        exposed.cli("up", V="1")
        exposed.sh("a", "echo kept > /db/row; printf two > /written/file")
        allocations = exposed.allocations("a")

        monkeypatch.undo()
        site.host.stop()
        site.host.start()
        wait(
            lambda: site.api.get("/v1/cluster/status")["Upgrade"]["State"] == "pending", "a leader"
        )
        for app in (running, stopped):
            assert "-keep-volume ./empty" in app.cli("up", status=1)
        running.cli("cluster", "finalize")

        for app in (running, stopped):
            app.write("conf/file", "two")
            app.cli("up", "-keep-volume", "./empty")
            assert (
                app.sh("a", "cat /empty/row /large/row /named/row /conf/file")
                == "kept\n" * 3 + "two"
            )
            app.sh("a", "echo still > /large/new")
            assert (app.directory / "large/new").exists()
        running.cli("stack", "rollback", "running")
        assert running.sh("a", "cat /empty/row /conf/file") == "kept\none"

        assert "has no volume at /db" in exposed.cli("up", V="1")
        printed = exposed.cli("up", V="2", status=1)
        assert set(re.findall(r"wrote to (/\w+)", printed)) == {"/db", "/written"}
        assert exposed.allocations("a") == allocations
        for save, name in re.findall(r"run: nomadpy (alloc exec .* -cC /(\w+) \.) \|", printed):
            # The test image has no link for tar.
            save = save.replace(" tar ", " busybox tar ")
            exposed.run(
                "sh", "-c", f"mkdir -p {name}; {sys.executable} -m nomadpy {save} | tar -xC {name}"
            )
        exposed.define({"a": service(*mounts, "./db:/db", build=".")})
        exposed.cli("up", "-reseed", "./db", "-reseed", "./written", V="2")
        assert exposed.sh("a", "cat /db/row /written/file") == "kept\ntwo"
