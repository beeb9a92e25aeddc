"""`volumes { allowed_paths }` admits some host directories and nothing else."""

import os

import pytest

from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.docker.container_config.bind_sources import BindSources
from nomadpy.agent.drivers.docker.container_config.mounts import container_binds
from nomadpy.agent.drivers.docker.container_config.permissions import ConfigRefusedError
from nomadpy.agent.drivers.docker.policy import DockerPolicy, DockerTaskConfig
from tests.agent.drivers.docker.test_docker_config import task


@pytest.fixture
def policy(tmp_path):
    for name in ("media", "media2"):
        (tmp_path / name).mkdir()
    (tmp_path / "media/link").symlink_to(tmp_path / "media2")
    paths = [f"{tmp_path}/media/", f"{tmp_path}/media/link"]
    return decode({"volumes": {"allowed_paths": paths}}, DockerPolicy)


def bind_of(volume, policy):
    config = DockerTaskConfig(image="i", volumes=[volume])
    return container_binds(config, task({}), policy, os.path.realpath)[-1]


@pytest.mark.parametrize("name", ["media", "media/new"])
def test_the_directory_and_its_subdirectories_are_allowed(name, policy, tmp_path):
    assert bind_of(f"{tmp_path}/{name}:/x", policy) == f"{tmp_path}/{name}:/x"


@pytest.mark.parametrize("name", ["", "media2", "media/../media2", "media/link"])
def test_other_paths_are_rejected(name, policy, tmp_path):
    with pytest.raises(ConfigRefusedError, match="allowed_paths"):
        bind_of(f"{tmp_path}/{name}:/x", policy)


def test_a_symlink_that_appears_after_the_check_is_not_followed(policy, tmp_path):
    bind = bind_of(f"{tmp_path}/media/late/new:/x", policy)
    (tmp_path / "media/late").symlink_to(tmp_path / "media2")
    sources = BindSources(task({}), PrivatePaths(), policy=policy.volumes)
    with pytest.raises(DriverError, match=r"replaced by a symlink|run as root"):
        sources.secure({"HostConfig": {"Binds": [bind]}})
    assert not list((tmp_path / "media2").iterdir())


@pytest.mark.parametrize("path", ["", "/", "srv", "/srv/..", "/srv/*", "/srv:ro"])
def test_an_invalid_entry_is_a_configuration_error(path):
    with pytest.raises(ValueError, match="list absolute directories"):
        decode({"volumes": {"allowed_paths": [path]}}, DockerPolicy)
