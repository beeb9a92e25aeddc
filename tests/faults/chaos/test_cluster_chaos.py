"""`nomadpy chaos` on the README's cluster: reports, rejections and cleanup."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from nomadpy.demo.client import until
from nomadpy.faults.workloads.registry import API_WORKLOADS
from tests.docs.doc_shell import FUNCTIONS
from tests.support.docs.doc_blocks import ROOT

pytestmark = [pytest.mark.real_time, pytest.mark.long]

NODES = ("server-1", "server-2", "server-3", "client-1")
TARGET, OTHER = "http://127.0.1.4:8098/", "http://127.0.1.1:8098/"
CHAOS = f"exec nomadpy chaos -json -probe {TARGET} -probe {OTHER}"


class Operator:
    """A shell in the cluster's directory."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory

    def start(self, line: str) -> subprocess.Popen[str]:
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        login = "[ ! -e server-1 ] || . server-1/config/admin.env"
        return subprocess.Popen(
            ["bash", "-ec", f"{login}\n{line}"],
            cwd=self.folder,
            env={"PATH": path},
            stdout=subprocess.PIPE,
            text=True,
        )

    def run(self, line: str, status: int = 0) -> str:
        process = self.start(line)
        output = process.communicate(timeout=180)[0]
        assert process.returncode == status, output
        return output

    def faults(self) -> list[str]:
        return [f["Fault"] for f in json.loads(self.run("nomadpy operator fault list -json"))]

    def pid(self, node: str) -> int:
        return int((self.folder / node / "agent.lock").read_text())

    def start_agent(self, node: str) -> None:
        self.run(
            f"flock {node}/agent.lock true; setsid -f nomadpy agent -config $PWD/{node}/config >> {node}/agent.log 2>&1"
        )

    def await_nodes(self) -> None:
        for number in range(1, 5):
            self.run(
                f"until nomadpy node status -address https://127.0.1.{number}:4646 2>&1; do sleep 0.5; done"
            )
        self.run(
            "until nomadpy node meta read -node-id $(nomadpy node status | awk '/client-1/ {print $1}') 2>&1; do sleep 0.5; done"
        )

    def leftovers(self) -> str:
        return self.run(
            "{ iptables -t mangle -S; nomadpy var list; nomadpy job status; } 2>&1 | grep -e nomadpy-fault -e chaos || true"
        )


def in_this_network() -> list[psutil.Process]:
    """Return the processes that these tests started."""
    ours, processes = os.readlink("/proc/thread-self/ns/net"), []
    for process in psutil.process_iter():
        with contextlib.suppress(OSError):
            if process.pid != os.getpid() and os.readlink(f"/proc/{process.pid}/ns/net") == ours:
                processes.append(process)
    return processes


@pytest.fixture(scope="module")
def started(
    own_network: None, small_disk: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Operator]:
    operator = Operator(tmp_path_factory.mktemp("readme"))
    (operator.folder / "server-3").symlink_to(small_disk)
    try:
        operator.run(f". {FUNCTIONS}; start_cluster")
        rejected = operator.run(f"{CHAOS} -schedule kill-leader@1s 2>&1", 2)
        assert "set chaos { enabled = true }" in rejected
        operator.run("nomadpy cluster set chaos.node_faults=true")
        targets = json.dumps(["server-1", "server-2", "server-3", "client-1", "job/hello"])
        (operator.folder / "chaos.hcl").write_text(f"chaos {{ targets = {targets} }}\n")
        operator.run(f". {FUNCTIONS}; configure_cluster chaos.hcl")
        operator.run(f"nomadpy job run {ROOT}/docs/examples/hello.hcl")
        yield operator
        operator.run(
            "nomadpy job stop -purge hello; while nomadpy system gc && ls -d */alloc/*/; do sleep 0.5; done"
        )
    finally:
        for process in in_this_network():
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()


@pytest.fixture
def operator(started: Operator) -> Iterator[Operator]:
    yield started
    started.await_nodes()
    until(lambda: not started.faults(), seconds=60, what="the end of all faults", every_s=1)
    assert started.leftovers() == ""


def test_each_fault_is_reported_and_network_faults_affect_one_node(operator: Operator) -> None:
    before = {operator.pid(node) for node in NODES}
    schedule = "kill-leader@1s+3s, packet-slow=200ms:client-1@12s+4s, partition=client-1@20s+3s, kill-agent=client-1@30s+2s"
    result = json.loads(
        operator.run(f"{CHAOS} -timeout 1s -workload register -schedule '{schedule}'")
    )
    rows: dict[tuple[str, str], Any] = {
        (r["Fault"].partition("=")[0], r["Probe"]): r for r in result["Rows"]
    }
    assert rows["packet-slow", OTHER]["P50Ms"] < 200 < 400 <= rows["packet-slow", TARGET]["P50Ms"]
    assert rows["partition", TARGET]["Failed"] > 15
    assert rows["partition", OTHER]["Failed"] == 0
    assert rows["kill-leader", TARGET]["Failed"] == rows["kill-agent", TARGET]["Failed"] == 0
    assert [check["Valid"] for check in result["Checks"]] == [True, True]
    operator.await_nodes()
    assert len(before - {operator.pid(node) for node in NODES}) == 2


def test_one_rejected_fault_prevents_all_from_starting(operator: Operator) -> None:
    agent = operator.pid("client-1")
    operator.run(f"nomadpy job run {ROOT}/docs/examples/counter.hcl")
    line = f"{CHAOS} -schedule 'kill-agent=client-1@0s, kill-task=counter@9s' 2>&1"
    assert '"job/counter" is not among the targets' in operator.run(line, 2)
    operator.run("nomadpy job stop -purge counter")
    operator.run(
        """printf 'operator { policy = "write" }\\nnode { policy = "write" }' | nomadpy acl policy apply writer -"""
    )
    token = "NOMAD_TOKEN=$(nomadpy acl token create -policy writer -t '{{.SecretID}}')"
    assert "inject-faults" in operator.run(f"{token}; {line}", 2)
    assert "Cannot run the counter workload" in operator.run(
        f"{token}; {CHAOS} -workload counter 2>&1", 3
    )
    assert operator.pid("client-1") == agent


def test_faults_end_early_after_kill_9_of_the_command_and_of_the_agent(operator: Operator) -> None:
    with operator.start(
        f"{CHAOS} -workload append -schedule packet-slow=200ms:client-1@1s+5m"
    ) as chaos:
        until(lambda: "NFQUEUE" in operator.leftovers(), seconds=60, what="the fault")
        assert "chaos/" in operator.leftovers()
        os.kill(operator.pid("client-1"), signal.SIGKILL)
        chaos.kill()
    until(lambda: not operator.leftovers(), seconds=60, what="the undoing", every_s=1)
    operator.start_agent("client-1")


def test_the_timer_ends_a_fault_whose_agent_was_killed(operator: Operator) -> None:
    operator.run(
        "nomadpy operator fault -for 6s partition=client-1; kill -9 $(cat client-1/agent.lock)"
    )
    assert operator.leftovers()
    until(lambda: not operator.leftovers(), seconds=60, what="the timer", every_s=1)
    operator.start_agent("client-1")


def test_rules_do_nothing_once_agent_and_fault_are_killed(operator: Operator) -> None:
    operator.run("nomadpy operator fault -for 5m partition=client-1")
    agent = psutil.Process(operator.pid("client-1"))
    (holder,) = (p for p in agent.children() if "nomadpy.faults.injector.process" in p.cmdline())
    agent.kill()
    holder.kill()
    assert "NFQUEUE" in operator.leftovers()
    operator.run(f"curl -sf -m 5 {TARGET}")
    operator.start_agent("client-1")


def test_abort_condition_ends_a_partition_early(operator: Operator) -> None:
    line = f"{CHAOS} -timeout 1s --abort-if 'errors > 5 %' -schedule partition=client-1@1s+5m"
    result = json.loads(operator.run(line, 1))
    assert result["GivenUp"]
    assert result["Rows"][0]["WellAfterS"] < 30


def test_faults_are_stopped_while_the_cluster_has_no_quorum(operator: Operator) -> None:
    operator.run("nomadpy operator fault -for 5m kill-agent=server-2")
    operator.run(
        "until nomadpy node status; do sleep 1; done; nomadpy operator fault -for 5m pause-agent=server-3"
    )
    operator.run("while nomadpy node status; do sleep 0.2; done")
    assert operator.faults() == ["kill-agent", "pause-agent"]
    assert operator.run("nomadpy operator fault stop -all").count("was stopped") == 2


def test_stale_reads_on_a_partitioned_server_are_detected(operator: Operator) -> None:
    line = f"{CHAOS} -workload register -schedule partition=leader@1s+6s -time-limit 12s"
    assert "not consistent" in json.loads(operator.run(f"{line} -stale", 1))["Verdict"]
    leader = operator.run("nomadpy operator api /v1/status/leader")
    assert json.loads(operator.run(line))["Checks"][0]["Valid"]
    assert operator.run("nomadpy operator api /v1/status/leader") != leader


def test_a_server_keeps_running_on_a_full_disk(operator: Operator, small_disk: Path) -> None:
    before = operator.pid("server-3")
    with operator.start(f"{CHAOS} -workload counter -schedule disk-full=server-3@1s+4s") as chaos:
        until(lambda: not shutil.disk_usage(small_disk).free, seconds=60, what="a full disk")
        assert json.loads(chaos.communicate()[0])["ExitCode"] == 0
    assert shutil.disk_usage(small_disk).free
    assert operator.pid("server-3") == before


def test_a_leader_with_a_wrong_clock_writes_wrong_times(operator: Operator) -> None:
    def offset_s() -> float:
        written = json.loads(operator.run("nomadpy var put -force -out json time now=$RANDOM"))
        return float(written["ModifyTime"] / 1e9 - time.time())

    operator.run("nomadpy operator fault -for 5m clock-skew=10m")
    assert offset_s() == pytest.approx(600, abs=30)
    operator.run("nomadpy operator fault stop -all")
    assert offset_s() == pytest.approx(0, abs=30)


def test_a_seed_repeats_the_faults_of_nodes(operator: Operator) -> None:
    line = f"{CHAOS} -seed 7 -time-limit 9s -fault clock-skew=1s -fault packet-slow=5ms -fault memory-pressure=1MiB"
    first, second = ([row["Fault"] for row in json.loads(operator.run(line))["Rows"]] for _ in "12")
    assert first == second
    assert any(first)


@pytest.mark.parametrize("workload", API_WORKLOADS)
def test_every_workload_produces_a_verdict(operator: Operator, workload: str) -> None:
    result = json.loads(operator.run(f"{CHAOS} -workload {workload} -time-limit 4s"))
    assert {check["Valid"] for check in result["Checks"]} == {True}
