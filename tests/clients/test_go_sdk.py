"""Nomad's Go SDK works against a development agent with access control. The program that uses it is in tests/clients/go/."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from nomadpy.demo.client import ApiClient
from tests.support.real_cluster import RealCluster

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(scope="module")
def program(go_build: Callable[[str, str], Path]) -> Path:
    return go_build("go", ".")


RESULTS = {
    "jobs": "Added, then Edited; 2 versions with 1 difference; reverted to version 2 with meta map[]",
    "scaling": "2 of 1 to 3 run, because of more visitors, meta map[visitors:7]",
    "dispatch": r'child of go-dispatch said "blue whales\n"',
    "events": "Job of go-events, then AllocationUpdated of go-events.group[0]",
    "logs": r'"line 1\nline 2\nline 3\n", and "oops\n" on stderr',
    "files": "digits has 10 bytes, one of 1 files, with 3456 inside",
    "exec": "HELLO and done with code 7; a terminal of 33 99",
    "drain": "drained, and back with its job",
    "node-meta": "rack r7, dynamic r7",
    "variables": "1, green in the conflict",
    "locks": "one holder at a time; worked under the lock true",
    "tokens": "ann reads jobs by role go-readers for 1h0m0s",
    "search": "[go-search] by prefix; go-search in [default go-search] by a part",
    "deployments": "2 successful, the last with 1 allocation",
    "evaluations": "2, one blocked: map[memory:1]",
    "lists": "pages 0,1 2,3 4; 2 by a filter",
    "agent": "dev.global nomad of global is alive; server true, client true",
    "monitor": "text, then JSON",
    "metrics": "nomad.client.allocated.cpu of dc1",
    "operator": "1 server, healthy true; the scheduler's configuration changed true, with an old index false",
    "places": "fast disks with fast, identities for 1h0m0s, 1 job",
    "volumes": "go-data by mkdir, one of 1 on its node; 0 of CSI",
    "keyring": "a new key is active",
    "snapshot": "saved",
    "logins": "JWT for 1h0m0s; a management token, once",
    "versions": "the first one is green, then Edited",
    "periodic": "launched and done",
    "allocations": "heard, stopped and replaced; 0 services",
    "sizing": "1 listed, 1 job from 32 to 48 MiB",
    # Last, because it reads what the others have caused.
    "history": "every event is decoded",
}
"""What each part prints."""


def run(program: Path, *parts: str, **environment: str) -> dict[str, str]:
    """What each part printed."""
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("NOMAD_")}
    done = subprocess.run(
        [program, *parts],
        env={**inherited, **environment},
        capture_output=True,
        text=True,
        timeout=90 * len(parts),
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    return dict(line.split(": ", 1) for line in done.stdout.splitlines())


@pytest.mark.parametrize("part", RESULTS)
def test_the_go_sdk_sees_what_it_expects(
    part: str, program: Path, guarded_agent: ApiClient
) -> None:
    address = f"http://{guarded_agent.address}"
    outputs = run(program, part, NOMAD_ADDR=address, NOMAD_TOKEN=guarded_agent.token)
    assert outputs == {part: RESULTS[part]}


@pytest.mark.parametrize("role", ["server", "client"])
def test_streams_and_drains_work_with_certificates_through_any_node(
    role: str, program: Path, tls_cluster: RealCluster, tmp_path: Path
) -> None:
    """The SDK reads logs and files from the task's own node, where it can reach that."""
    parts = ("events", "logs", "files", "exec", "drain", "snapshot")
    target = {"server": tls_cluster.servers, "client": tls_cluster.clients}[role][0]
    tls_cluster.command(target, "operator", "snapshot", "key", str(tmp_path / "snapshots.key"))
    outputs = run(program, *parts, **tls_cluster.environment(target))
    assert outputs == {part: RESULTS[part] for part in parts}
