"""Each mutation is detected in a real run by its intended checker, for the intended reason.

Register and disk mutations are in test_runs.py and test_disk_runs.py. `run.py test-all --suite proofs` runs them all
for longer.
"""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import msgspec
import pytest
from jepsen_style import launch, mutations
from jepsen_style.reports.report import Verdicts

from nomadpy.config.load import load_text
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.workloads.base import CANARY
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.runtime.errors import ConfigError

ROOT = Path(__file__).parents[2]
RUN = ROOT / "jepsen-style" / "run.py"

real = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.rotating(12)]
long = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def refute(store: Path, mutation: str, workload: str, *words: str, seconds: int = 6) -> dict[str, Result]:  # fmt: skip
    """Run a mutated cluster briefly, assert that it is invalid, and return the verdicts by checker."""
    command = [sys.executable, str(RUN), "--workload", workload, "--mutation", mutation, *words]
    command += ["--time-limit", str(seconds), "--liveness", "1", "--seed", "2", "--out", str(store)]
    environment = {**os.environ, "TMPDIR": str(store), "PYTHONHASHSEED": "0"}
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=240, env=environment)
    finally:
        heal = [sys.executable, str(RUN), "heal"]
        subprocess.run(heal, capture_output=True, check=True, env=environment)
    assert done.returncode == 1, done.stdout + done.stderr
    raw = (store / "latest" / "results.json").read_bytes()
    return {r.checker: r for r in msgspec.json.decode(raw, type=Verdicts).results}


@pytest.mark.parametrize(
    ("mutation", "workload", "checker", "reason"),
    [
        pytest.param("double-lock", "lock", "lock", "second holder", marks=real),
        pytest.param("no-fence", "lock", "lock", "after", marks=real),
        pytest.param("lost-wake", "blocking", "blocking", "slept through", marks=real),
        pytest.param("index-goes-back", "blocking", "blocking", "index", marks=real),
        pytest.param("lose-job", "jobs-set", "set", "is lost", marks=real),
        pytest.param("place-twice", "placement", "placement", "twice", marks=real),
        # Either CPU or a port, whichever runs out first.
        pytest.param("overcommit", "capacity", "capacity", "allocated|assigned twice", marks=real),
        pytest.param("ignore-run-key", "warm-runs", "warm-runs", r"has \d+ runs", marks=real),
        pytest.param("swap-response", "warm-runs", "warm-runs", "no execution", marks=real),
        pytest.param("reuse-subnet", "subnets", "subnets", "two nodes", marks=long),
    ],
)
def test_a_broken_server_is_detected(
    tmp_path: Path, mutation: str, workload: str, checker: str, reason: str
) -> None:
    # On a busy machine, clients take several seconds to claim their first subnet.
    seconds = 30 if workload == "subnets" else 6
    result = refute(tmp_path, mutation, workload, seconds=seconds)[checker]
    assert result.valid is False
    assert re.search(reason, result.summary)
    assert result.offending
    assert "BROKEN ON PURPOSE" in (tmp_path / "latest" / "server-1.log").read_text()


@pytest.mark.parametrize(
    ("mutation", "kind"),
    [
        pytest.param("leak-process", "/bin/sleep 3600", marks=real),
        pytest.param("leak-dir", "allocation directories", marks=real),
        pytest.param("leak-group", "cgroups", marks=long),
        pytest.param("leak-namespace", "network namespaces", marks=real),
        pytest.param("leak-interface", "interfaces", marks=long),
        pytest.param("leak-rule", "firewall rules", marks=long),
        pytest.param("leak-mount", "mounts", marks=long),
    ],
)
def test_agent_leaks_are_detected(tmp_path: Path, mutation: str, kind: str) -> None:
    result = refute(tmp_path, mutation, "leaks", seconds=8)["leaks"]
    assert result.valid is False
    assert any(kind in line for line in result.offending), result.offending


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.rotating(12)
def test_an_agent_that_starts_its_tasks_again_is_detected(tmp_path: Path) -> None:
    results = refute(tmp_path, "forget-task", "survive", "--nemesis", "kill-agent", seconds=8)
    assert results["survive"].valid is False
    # Depending on when the checker looks, a lost task has a new process, a repeated log, or has not started again.
    assert re.search("restarted|its log|is pending|could not be read", results["survive"].summary)
    logs = [path.read_text() for path in (tmp_path / "latest").glob("agent-*.log")]
    assert any("task was lost while the client was down" in log for log in logs)


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.long
def test_duplicate_address_is_detected(tmp_path: Path) -> None:
    result = refute(tmp_path, "reuse-address", "addresses", seconds=20)["addresses"]
    assert result.valid is False
    assert "in use by allocation" in result.summary


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.rotating(12)
def test_falsely_successful_deployment_is_detected(tmp_path: Path) -> None:
    result = refute(tmp_path, "bless-deployment", "deployments", seconds=8)["deploy"]
    assert result.valid is False
    assert "broken version" in result.summary


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.rotating(12)
def test_a_secret_in_a_log_is_found_and_does_not_reach_the_report(tmp_path: Path) -> None:
    result = refute(tmp_path, "print-secret", "placement", seconds=4)["logs"]
    assert result.valid is False
    assert "secret" in result.summary
    assert CANARY not in (tmp_path / "latest" / "results.json").read_text()


NOW_NS = 1_700_000_000_000_000_000


def test_only_a_node_with_the_kits_own_ca_can_be_broken() -> None:
    theirs = create_ca(now_ns=NOW_NS)[0].decode()
    kits = create_ca(mutations.KIT_CA, now_ns=NOW_NS)[0].decode()
    for ca in ("", "no certificate", theirs, kits + theirs):
        with pytest.raises(ConfigError, match="requires the fault-injection kit's CA"):
            mutations.check("stale-reads", ca)
    with pytest.raises(ConfigError, match="unknown mutation 'typo'"):
        mutations.check("typo", kits)
    mutations.check("stale-reads", kits)


def test_the_launcher_rejects_a_foreign_node_before_it_is_built(tmp_path: Path) -> None:
    config = load_text(f'data_dir = "{tmp_path}/data"\nserver {{ enabled = true }}\n')
    with pytest.raises(ConfigError, match="requires the fault-injection kit's CA"):
        launch.build_broken("skip-fsync", config)
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
def test_the_product_contains_no_deliberate_faults() -> None:
    """The installed packages never mention the kit, its flags or its mutations."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    packages = project["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]
    assert packages == ["nomadpy"]
    words = ["NOMADPY_MUTATION", "jepsen_style", "BROKEN ON PURPOSE", *mutations.MUTATIONS]
    files = [
        file
        for directory in ("nomadpy", "agent")
        for file in sorted((ROOT / directory).rglob("*.py"))
    ]
    assert len(files) > 100
    for file in files:
        text = file.read_text()
        assert file.name != "mutations.py"
        assert [word for word in words if word in text] == [], file


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize(
    ("mutation", "reason"),
    [("csi-skip-detach", "attached to"), ("csi-silent-wait", "without a reason")],
)
def test_unsafe_or_silent_csi_attachments_are_detected(tmp_path, mutation, reason) -> None:
    result = refute(
        tmp_path, mutation, "csi", "--nemesis", "partition-agents,kill-agent", seconds=90
    )["csi"]
    assert result.valid is False
    assert reason in result.summary
