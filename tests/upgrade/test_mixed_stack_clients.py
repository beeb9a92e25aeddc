"""The previous release and this one take turns deploying one stack. Once the servers have moved its history, only this one reads it."""

import json
import os
import subprocess
import sys

import pytest

from nomadpy.sdk.testing import dev_agent
from tests.support.drill.drill_releases import PREVIOUS
from tests.support.upgrade.joined_cluster import release

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

JOB = """
job "shop" {
  group "g" {
    update { min_healthy_time = "1s" }
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args    = ["-c", "echo %s > %s; exec sleep 600"]
      }
    }
  }
}
"""
SDK = "from nomadpy import sdk; c = sdk.Client(); c.deploy_stack(c.plan_stack('shop.nomad.hcl', name='shop'))"


@pytest.mark.parametrize("servers", ["old", "new"])
def test_each_version_continues_the_others_history(tmp_path, monkeypatch, servers):
    paths = {"old": str(release(PREVIOUS, tmp_path / "old")), "new": ""}
    project = tmp_path / "shop"
    project.mkdir()
    monkeypatch.chdir(project)
    monkeypatch.setenv("PYTHONPATH", paths[servers])
    running = tmp_path / "version"
    with dev_agent() as client:

        def run(version, *words):
            environment = os.environ | {
                "PYTHONPATH": paths[version],
                "NOMAD_ADDR": client.settings.address,
            }
            return subprocess.check_output(
                [sys.executable, *words], env=environment, text=True, timeout=200
            )

        assert PREVIOUS in run("old", "-m", "nomadpy", "version")
        assert (PREVIOUS in run("new", "-m", "nomadpy", "cluster", "status")) == (servers == "old")
        steps = [
            (version, words)
            for words in (("-m", "nomadpy", "up"), ("-c", SDK))
            for version in paths
        ]
        for number, (version, words) in enumerate(steps, 1):
            (project / "shop.nomad.hcl").write_text(JOB % (number, running))
            run(version, *words)
            assert int(running.read_text()) == number
        for version, number in ((servers, 3), ("new", 2)):
            run(version, "-m", "nomadpy", "stack", "rollback", "shop")
            assert int(running.read_text()) == number
        for version in dict.fromkeys((servers, "new")):
            rows = json.loads(run(version, "-m", "nomadpy", "stack", "history", "-json", "shop"))
            assert [row["Status"] for row in rows] == [
                "deployed",
                *["rolled back"] * 3,
                "deployed",
                "deployed",
            ]
