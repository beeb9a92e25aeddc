"""GET /v1/agent/doctor: the findings of a running agent, their cache and their time limit."""

import asyncio
import json
import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from nomadpy.daemon.diagnostics.doctor_endpoint import CACHE_S, DoctorEndpoint
from nomadpy.demo.client import ApiClient
from nomadpy.doctor.findings import Finding
from tests.support.agent_process import AgentProcess, free_port

pytestmark = pytest.mark.real_time

OK = Finding("python", "ok", "Python 3.13")


class ManualClock:
    now_s = 0.0

    def monotonic(self):
        return self.now_s


def test_an_agent_reports_what_the_command_prints_without_secrets(tmp_path: Path) -> None:
    endpoint = f"tcp://admin:hunter2@127.0.0.1:{free_port()}"
    config = f"""
        bind_addr = "127.0.0.1"
        data_dir  = "{tmp_path / "data"}"
        server {{
          enabled          = true
          bootstrap_expect = 1
        }}
        client {{ enabled = true }}
        plugin "docker" {{
          config {{ endpoint = "{endpoint}" }}
        }}
    """
    with AgentProcess(tmp_path, config) as agent:
        agent.until_ready()
        api = ApiClient(f"127.0.0.1:{agent.http}")
        findings = api.get("/v1/agent/doctor")
        (node,) = api.get("/v1/nodes")
        assert api.get("/v1/agent/doctor", node_id=node["ID"]) == findings
        assert api.get("/v1/agent/doctor", server_id="leader") == findings
        for query in ({"server_id": "none"}, {"server_id": "leader", "node_id": node["ID"]}):
            assert api.send("GET", "/v1/agent/doctor", query=query).status == 400
        command = subprocess.run(
            [sys.executable, "-m", "nomadpy", "doctor", "-json", "-config", tmp_path / "agent.hcl"],
            env={k: v for k, v in os.environ.items() if not k.startswith("NOMAD_")},
            capture_output=True,
            check=False,
            timeout=120,
        )
    by_check = {finding["Check"]: finding for finding in findings}
    assert by_check["ports"]["Status"] == "ok"
    assert "tcp://<redacted>@127.0.0.1" in by_check["docker"]["Message"]
    assert "hunter2" not in json.dumps(findings)
    # The command starts with the configuration files and ends with the cluster.
    printed = json.loads(command.stdout)[1 : len(findings) + 1]
    assert [finding["Check"] for finding in printed] == [finding["Check"] for finding in findings]
    for from_api, from_cli in zip(findings, printed, strict=True):
        assert from_api["Check"] in ("disk", "docker") or from_api == from_cli


async def test_requests_share_one_run_until_the_cache_expires() -> None:
    clock, runs = ManualClock(), []

    def checks():
        runs.append(threading.current_thread())
        return [OK]

    doctor = DoctorEndpoint({"host": checks}, clock)
    await asyncio.gather(*(doctor.findings() for _ in range(5)))
    clock.now_s += CACHE_S - 1
    await doctor.findings()
    assert len(runs) == 1
    clock.now_s += 1
    await doctor.findings()
    assert len(runs) == 2
    assert threading.current_thread() not in runs


async def test_a_stuck_group_is_skipped_and_is_not_started_again() -> None:
    clock, release, runs = ManualClock(), threading.Event(), []

    def stuck():
        runs.append(1)
        release.wait()
        return [OK]

    doctor = DoctorEndpoint({"host": stuck}, clock, timeout_s=0.01)
    try:
        for _ in range(3):
            (finding,) = await doctor.findings()
            assert (finding.check, finding.status) == ("host", "skip")
            assert "did not finish" in finding.message
            clock.now_s += CACHE_S
    finally:
        release.set()
    while (await doctor.findings())[0].status == "skip":
        pass
    assert runs == [1]


async def test_a_group_that_raises_hides_its_error_and_spares_the_others() -> None:
    def broken():
        raise OSError("hunter2")

    doctor = DoctorEndpoint({"host": broken, "settings": lambda: [OK]}, ManualClock())
    assert [(finding.status, finding.message) for finding in await doctor.findings()] == [
        ("skip", "The host checks failed with OSError"),
        ("ok", OK.message),
    ]
