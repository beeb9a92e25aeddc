"""Each suggested exception is valid configuration, and lets the driver accept the job."""

import msgspec
import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.policy import DockerPolicy
from nomadpy.api_client.views import view
from nomadpy.config.cluster_defaults import unsafe_settings
from nomadpy.config.load import load_text, unused_settings
from nomadpy.doctor.job_exceptions import needed_exceptions
from nomadpy.models.jobs.job import Job
from tests.agent.drivers.docker.test_docker_config import spec

CLIENT = {"client": True, "data_dir": "/var/lib/nomadpy"}


def exceptions(group=None, namespace="default", **task):
    tasks = [{"Name": "t", "Driver": "docker", **task}]
    groups = [{"Name": "g", "Tasks": tasks, **(group or {})}]
    return needed_exceptions(view(Job, {"ID": "j", "Namespace": namespace, "TaskGroups": groups}))


def configured(needed):
    config = load_text(needed.fix.partition(": ")[2], flags=CLIENT)
    assert unused_settings(config) == []
    return config


@pytest.mark.parametrize(
    "config",
    [
        {"network_mode": "backend"},
        {"mac_address": "02:42:ac:11:00:02"},
        {"load": "image.tar"},
        {"logging": {"type": "loki"}},
        {"security_opt": ["label=disable"]},
    ],
)
def test_the_suggested_line_lets_a_container_start(config):
    with pytest.raises(DriverError, match="not allowed on this node"):
        spec(config)
    [needed] = exceptions(Config=config)
    spec(config, policy=msgspec.convert(configured(needed).plugins["docker"], DockerPolicy))


@pytest.mark.parametrize(
    ("task", "lifted"),
    [
        ({"Driver": "exec", "User": "root"}, "denied_host_uids denied_host_gids"),
        ({"Driver": "java", "Config": {"pid_mode": "host"}}, "allowed_modes"),
        ({"Artifacts": [{"GetterSource": "http://localhost:8000/a"}]}, "artifacts.deny"),
        ({"Artifacts": [{"GetterSource": "git::git@example.org:a/b"}]}, "artifacts.isolate_git"),
        ({"Services": [{"Address": "127.0.0.1", "Proxy": {"Port": 7000}}]}, "proxy.deny_local"),
    ],
)
def test_the_suggested_line_lifts_only_the_safeguard_in_the_way(task, lifted):
    [needed] = exceptions(**task)
    assert [setting.path[-1] for setting in unsafe_settings(configured(needed))] == lifted.split()


def test_only_other_namespaces_need_an_exception_for_a_low_port():
    group = {"Networks": [{"ReservedPorts": [{"Label": "dns", "Value": 53}]}]}
    assert exceptions(group) == []
    [needed] = exceptions(group, "infra")
    assert needed.fix == "Run: nomadpy namespace apply -ports 53,1024-65535 infra"


def test_ordinary_jobs_need_none():
    config = {"network_mode": "host", "logging": {"type": "journald"}}
    artifacts = [{"GetterSource": "git@example.org:a/b", "GetterOptions": {"sshkey": "key"}}]
    assert exceptions(Config=config, Artifacts=artifacts, User="root") == []
