"""A node sends runs only to addresses that belong to the worker's task."""

from types import SimpleNamespace

import pytest

from nomadpy.agent.workers.address import Address, addresses_of
from nomadpy.jobspec.workers import worker_errors
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import (
    AllocatedResources,
    AllocatedSharedResources,
    AllocatedTaskResources,
    NetworkResource,
    Port,
    PortMapping,
    Resources,
)
from nomadpy.models.jobs.run import RunPolicy, Workers
from nomadpy.models.jobs.task import Task

ASSIGNED = AllocatedResources(
    shared=AllocatedSharedResources(ports=[PortMapping(label="worker", value=20001)])
)
CLAIM = [NetworkResource(reserved_ports=[Port(label="worker", value=5432)])]


def container(mode, **fields):
    return Task(name="main", driver="docker", config={"network_mode": mode}, **fields)


def addresses(mode, allocated):
    alloc = Allocation(allocated_resources=allocated)
    task = SimpleNamespace(alloc=alloc, task=container(mode), alloc_network=None, network=None)
    return addresses_of(task, Workers(), lambda _: "")


def test_a_container_on_the_hosts_network_is_reached_only_at_its_assigned_port():
    assert addresses("host", ASSIGNED) == [Address("127.0.0.1", 20001)]
    claimed = AllocatedResources(tasks={"main": AllocatedTaskResources(networks=CLAIM)})
    assert addresses("host", claimed) == []


@pytest.mark.parametrize("mode", ["none", "container:sidecar-${NOMAD_ALLOC_ID}", "task:sidecar"])
def test_a_port_of_the_host_does_not_belong_to_a_container_that_cannot_use_it(mode):
    assert addresses(mode, ASSIGNED) == []


@pytest.mark.parametrize(
    ("task", "reason"),
    [
        (container("none"), "with a group network"),
        (container("", resources=Resources(networks=CLAIM)), "is reserved"),
    ],
)
def test_such_a_job_is_rejected(task, reason):
    groups = [TaskGroup(tasks=[task])]
    job = Job(type="batch", task_groups=groups, run_policy=RunPolicy(workers=Workers()))
    (error,) = worker_errors(job, 0)
    assert reason in error
