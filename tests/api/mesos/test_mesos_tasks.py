"""Converting Mesos tasks. The rules for `shell` and `arguments` are those of CommandInfo in mesos.proto."""

import random

import pytest

from nomadpy.agent.drivers.docker.container_config.validation import config_errors
from nomadpy.api.mesos.tasks import task_of
from nomadpy.models.frameworks.framework import Size
from nomadpy.models.frameworks.framework_api import Offer
from nomadpy.runtime.errors import InvalidRequestError

CORES = {"cpu.totalcompute": "8000", "cpu.numcores": "4"}
OFFER = Offer(id="o", node_id="n", resources=Size(8000, 1024, 1024), attributes=CORES)
DOCKER = {"type": "DOCKER", "docker": {"image": "redis"}}


def converted(command, **kwargs):
    sent = {"task_id": {"value": "t"}, "command": command, **kwargs}
    return task_of(sent, OFFER)["Group"]["Tasks"][0]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ({"value": "a b"}, {"entrypoint": ["/bin/sh"], "args": ["-c", "a b"]}),
        ({"shell": False, "arguments": ["-v"]}, {"args": ["-v"]}),
        ({"shell": False, "value": "x", "arguments": ["-v"]}, {"command": "x", "args": ["-v"]}),
    ],
)
def test_a_docker_task_keeps_its_entrypoint_unless_it_uses_the_shell(command, expected):
    config = converted(command, container=DOCKER)["Config"]
    assert config == {"image": "redis", "force_pull": False, "network_mode": "host", **expected}
    assert config_errors(config) == []


def test_cpus_are_cores_of_the_offered_node():
    cpus = {"name": "cpus", "type": "SCALAR", "scalar": {"value": 1.5}}
    assert converted({"value": "x"}, resources=[cpus])["Resources"]["CPU"] == 3000


def test_malformed_tasks_are_rejected_and_never_crash():
    rng, rejected = random.Random(1), 0
    invalid_values = [None, -1, 1e308, "NaN", "x", [], {}, [{}], True, 10**30]
    for _ in range(500):
        scalar, span = {"value": 1}, {"begin": 1, "end": 2}
        resources = [
            {"name": "mem", "scalar": scalar},
            {"name": "ports", "ranges": {"range": [span]}},
        ]
        command = {"value": "x", "uris": [{"value": "u"}]}
        target = rng.choice([scalar, span, command, *resources])
        target[rng.choice(sorted(target))] = rng.choice(invalid_values)
        try:
            converted(command, resources=resources)
        except InvalidRequestError:
            rejected += 1
    assert 300 < rejected < 500


def test_an_integer_beyond_64_bits_is_rejected():
    with pytest.raises(InvalidRequestError, match="nanoseconds"):
        converted({"value": "x"}, kill_policy={"grace_period": {"nanoseconds": 2**64}})
