"""A grant admits the one thing that it names."""

import os

import pytest

from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.container_config.bind_sources import BindSources
from nomadpy.agent.drivers.docker.container_config.request import container_spec
from nomadpy.agent.drivers.docker.policy import DockerPolicy
from nomadpy.jobspec.docker_needs import effect_of, needs_of
from nomadpy.models.access.grant import access_error
from tests.agent.drivers.docker.test_docker_config import task

STRICT = DockerPolicy(allow_log_drivers=[], allow_security_opts=[])
USES = {
    "privileged": {"privileged": True},
    "cap=net_admin": {"cap_add": ["CAP_NET_ADMIN"]},
    "cap=all": {"cap_add": ["ALL"]},
    "device=/dev/a": {"devices": [{"host_path": "/dev/a"}]},
    "device=/dev/a/b": {"devices": [{"host_path": "/dev/a/b"}]},
    "path=/srv/a": {"volumes": ["/srv/a/:/x"]},
    "path=/srv/a:ro": {"volumes": ["/srv/a:/x:ro"]},
    "path=/srv/a/b": {"mount": [{"type": "bind", "source": "/srv/a/b", "target": "/x"}]},
    "path=/srv": {"volumes": ["/srv/a/..:/x"]},
    "security-opt=seccomp=unconfined": {"security_opt": ["seccomp=unconfined"]},
    "security-opt=label:disable": {"security_opt": ["label:disable"]},
    "log-driver=syslog": {"logging": {"type": "syslog"}},
    "runtime=other": {"runtime": "other"},
}


def body(config, *grants, policy=STRICT, links=()):
    granted = task(config, grants=list(grants))
    return container_spec(
        granted, policy, image="i", resolve=lambda path: dict(links).get(path, path)
    ).body


@pytest.mark.parametrize("access", USES)
def test_each_option_needs_the_grant_that_up_prints_and_no_other_will_do(access):
    assert {need.access for need in needs_of(USES[access])} == {access}
    assert not access_error(access)
    assert body(USES[access], access) != body({}, access) == body({})
    with pytest.raises(DriverError):
        body(USES[access], *USES.keys() - {access})


def test_a_node_can_forbid_grants():
    with pytest.raises(DriverError, match="allow_grants"):
        body({"privileged": True}, "privileged", policy=DockerPolicy(allow_grants=False))


@pytest.mark.parametrize("access", ["path=/srv/a", "device=/dev/a"])
def test_a_symlink_is_not_followed(access):
    with pytest.raises(DriverError, match="does not follow symlinks"):
        body(USES[access], access, links={"/srv/a": "/srv/b", "/dev/a": "/dev/b"})


@pytest.mark.parametrize(("path", "real"), [("/var/run/a", "/run/a"), ("/lib/a", "/usr/lib/a")])
def test_standard_symlinks_are_followed(path, real):
    request = body({"volumes": [f"{path}:/x"]}, f"path={path}", links={path: real})
    assert f"{real}:/x" in request["HostConfig"]["Binds"]


@pytest.mark.parametrize(
    ("mode", "error"), [("rw", "replaced by a symlink"), ("rshared", "propagation")]
)
def test_a_late_symlink_and_shared_propagation_are_rejected(tmp_path, mode, error):
    os.symlink(tmp_path, tmp_path / "late")
    sources = BindSources(task({}, grants=[f"path={tmp_path}/late"]), PrivatePaths())
    with pytest.raises(DriverError, match=error):
        sources.secure({"HostConfig": {"Binds": [f"{tmp_path}/late:/x:{mode}"]}})


@pytest.mark.parametrize("path", ["/var/run/docker.sock", "/run", "/"])
def test_a_read_only_path_with_the_docker_socket_is_called_root(path):
    assert effect_of(f"path={path}:ro") == "root on the host"
