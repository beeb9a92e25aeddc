"""Supplied secrets roll out as deployments, and a one-off job is valid and exposes nothing."""

import msgspec
import pytest

from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.validation.job import check
from nomadpy.stacks.one_off import Overrides, Service, exclusive_mounts, one_off_job
from tests.support.import_samples import imported

COMPOSE = """
services:
  app: {image: i, secrets: [token], volumes: ["data:/data", "/srv/a:/a", "/srv/b:/b:ro"], %s}
  db: {image: i, ports: [5432]}
volumes: {data: {}}
secrets: {token: {external: true}}
"""


def deployed(fields):
    jobs = imported("compose", COMPOSE % fields).stack.jobs
    job = msgspec.to_builtins(
        canonicalize(next(job.job for job in jobs if job.id.endswith("-app")))
    )
    return Service(job, job["TaskGroups"][0], job["TaskGroups"][0]["Tasks"][0])


@pytest.mark.parametrize(
    ("mode", "expected"),
    [("replicated", "deploy"), ("global", "deploy"), ("replicated-job", "restart")],
)
def test_supplied_secrets_are_deployed_in_jobs_that_have_deployments(mode, expected):
    service = deployed(f"deploy: {{mode: {mode}}}")
    assert [template["ChangeMode"] for template in service.task["Templates"]] == [expected]
    check(canonicalize(one_off_job(service, Overrides([], {}), "1", [])))


def test_a_one_off_job_keeps_upstreams_but_publishes_nothing():
    service = deployed("hostname: app, ports: ['80:80', {target: 81, published: 81, mode: host}]")
    job = canonicalize(one_off_job(service, Overrides(["sh"], {}), "1", []))
    (group,) = job.task_groups
    (upstreams,) = group.services
    assert (upstreams.name, upstreams.proxy, job.parent_id) == ("run-1", None, service.job["ID"])
    assert 5432 in [upstream.local_bind_port for upstream in upstreams.sidecar.proxy.upstreams]
    assert (group.networks[0].hostname, group.networks[0].reserved_ports) == ("", None)


def test_read_only_leaves_no_writable_volume_or_host_path():
    service = deployed("")
    host_path, volume = exclusive_mounts(service)
    assert (host_path, volume.endswith("-data")) == ("/srv/a", True)
    job = one_off_job(service, Overrides([], {}, read_only=True), "1", [])
    group = job["TaskGroups"][0]
    assert exclusive_mounts(Service(job, group, group["Tasks"][0])) == []
