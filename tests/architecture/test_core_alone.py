"""The core works without its features, as the import contracts in pyproject.toml divide them."""

import json
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from nomadpy.demo.cluster import free_ports

ROOT = Path(__file__).parents[2]
TOP_OF_CORE = {"nomadpy.server": "process | server_routing", "nomadpy.agent": "core_agent"}


def features():
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    names = []
    for container, top in TOP_OF_CORE.items():
        (layers,) = (
            contract["layers"]
            for contract in contracts["contracts"]
            if contract.get("containers") == [container]
        )
        above = " ".join(layers[: layers.index(top)])
        names += [f"{container}.{name}" for name in re.findall(r"\w+", above)]
    return names


def run_cluster(directory, blocked):
    return subprocess.run(
        [sys.executable, Path(__file__).with_name("core_cluster.py"), directory, *blocked],
        input=json.dumps(free_ports(3)),
        capture_output=True,
        text=True,
        timeout=180,
    )


@pytest.mark.real_time
def test_the_core_alone_elects_a_leader_over_mutual_tls_and_runs_a_job(tmp_path):
    assert {"nomadpy.server.networking", "nomadpy.agent.volumes"} < set(features())
    done = run_cluster(tmp_path, features())
    assert done.returncode == 0, done.stderr
    assert "the core imported" not in done.stderr
    alloc_id = (tmp_path / "written-by-task").read_text().strip()
    expected = {"allocations": [[alloc_id, "complete"]] * 3, "voters": 3, "leaders": 1}
    assert json.loads(done.stdout) == expected


@pytest.mark.real_time
def test_the_proof_fails_if_the_core_needs_a_blocked_package(tmp_path):
    done = run_cluster(tmp_path, ["nomadpy.server.cluster"])
    assert "the core imported nomadpy.server.cluster" in done.stderr


def test_every_feature_module_is_in_its_list():
    for package, listing in (("nomadpy/server", "server.py"), ("agent", "agent.py")):
        source = (ROOT / package / listing).read_text()
        modules = {path.parent.name for path in (ROOT / package).rglob("feature.py")}
        assert modules == set(re.findall(r"(\w+)\.register\(self", source))
