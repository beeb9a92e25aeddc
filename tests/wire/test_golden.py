"""A real dev agent's responses match the recorded scenarios.

One agent serves all scenarios, each in a fresh recording. MIN_MATCHING is the minimum number of exchanges per scenario with no
hard difference (status, headers, missing fields, types or stable values).
"""

import json
import pathlib
from collections.abc import Iterator

import pytest

from nomadpy.demo.cluster import free_ports
from nomadpy.demo.dockerd import find_or_start
from tests.support.wire.comparison import compare_scenarios
from tests.support.wire.dev_agent import is_healthy, running
from tests.wire.record import SCENARIOS, Recorder

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

REFERENCE = pathlib.Path(__file__).parent / "reference"

# In the order of the recording. What is missing, and why, is in tests/wire/README.md.
MIN_MATCHING = {
    "agent": 26,  # of 27
    "nodes": 27,  # of 31
    "jobs": 45,  # of 45
    "job_errors": 23,  # of 23
    "allocations": 24,  # of 25
    "batch": 17,  # of 17
    "dispatch": 14,  # of 14
    "blocking": 8,  # of 8
    "variables": 25,  # of 25
    "parse": 46,  # of 48
    "namespaces": 12,  # of 13
    "events": 5,  # of 6
    "services_and_search": 16,  # of 16
}
MIN_WITH_TOKENS = 28  # of 28


@pytest.fixture(scope="module")
def docker_endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A working Docker daemon, because the recorded node had one."""
    docker = find_or_start(tmp_path_factory.mktemp("docker"))
    try:
        yield docker.endpoint
    finally:
        docker.close()


@pytest.fixture(scope="module")
def dev_agent(tmp_path_factory: pytest.TempPathFactory, docker_endpoint: str) -> Iterator[str]:
    """The address of a fresh `nomadpy agent -dev`."""
    directory = tmp_path_factory.mktemp("agent")
    http, rpc, serf = free_ports(3)
    shared = directory / "shared"
    shared.mkdir()
    config = {
        "ports": {"http": http, "rpc": rpc, "serf": serf},
        "server": {"default_scheduler_config": {"memory_oversubscription_enabled": False}},
        "client": {
            "meta": {"rack": "r1", "tier": "gold"},
            "host_volume": {"shared-data": {"path": str(shared)}},
        },
        "plugin": {
            "docker": {"config": {"endpoint": docker_endpoint, "volumes": {"enabled": True}}}
        },
    }
    with running(directory, config) as address:
        yield address


@pytest.mark.parametrize("scenario", MIN_MATCHING)
def test_dev_agent_matches_the_recording(
    scenario: str, dev_agent: str, tmp_path: pathlib.Path
) -> None:
    check(scenario, dev_agent, tmp_path, MIN_MATCHING[scenario])


def test_agent_with_acls_matches_the_recording(tmp_path: pathlib.Path) -> None:
    http, rpc, serf = free_ports(3)
    directory = tmp_path / "agent"
    directory.mkdir()
    config = {"ports": {"http": http, "rpc": rpc, "serf": serf}, "acl": {"enabled": True}}
    with running(directory, config, is_healthy) as address:
        check("access_control", address, tmp_path, MIN_WITH_TOKENS)


def check(scenario: str, address: str, tmp_path: pathlib.Path, minimum: int) -> None:
    """Replay a scenario against an agent, and require `minimum` exchanges to pass."""
    recorder = Recorder(address)
    SCENARIOS[scenario](recorder)
    lines = "".join(json.dumps(e, sort_keys=True) + "\n" for e in recorder.exchanges)
    (tmp_path / f"{scenario}.jsonl").write_text(lines, encoding="utf-8")
    counts = compare_scenarios(REFERENCE, tmp_path)[scenario]
    print(f"\n{scenario}: {counts.passed} of {counts.total} pass, {counts.exact} exact")
    print("\n".join(counts.failures))
    assert counts.passed >= minimum, "\n".join(counts.failures)
