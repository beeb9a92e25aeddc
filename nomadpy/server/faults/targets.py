"""Find the allocations that a service fault applies to, and the addresses at which a caller reaches a job. Pure."""

from __future__ import annotations

import re

from msgspec.structs import asdict

from nomadpy.jobspec.connect_variables import resolved_service
from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.calls.service_faults import FaultDestination
from nomadpy.models.faults import (
    SERVICE_KINDS,
    FaultEffect,
    ServiceFault,
    ServiceFaultSpec,
    StoredFault,
)
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.service import Service
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.faults.amounts import check_duration, parse_amount
from nomadpy.state.reads import Reads
from nomadpy.state.tables.alloc_endpoints import endpoint_of
from nomadpy.state.tables.instance_addresses import scope_of
from nomadpy.state.tables.virtual_addresses import virtual_address

MAX_ALLOCATIONS = 100


def new_fault(state: Reads, namespace: str, spec: ServiceFaultSpec, fault_id: str) -> StoredFault:
    """Validate a request, and return its row without times. Raises InvalidRequestError and NotFoundError."""
    _validate(spec)
    for job_id in filter(None, (spec.job, spec.caller)):
        if state.job(namespace, job_id) is None:
            raise NotFoundError(
                f'job "{job_id[:128]}" not found in namespace "{namespace}"; see `nomadpy job status`'
            )
        if not spec.replica and len(_live(state, namespace, job_id)) > MAX_ALLOCATIONS:
            raise InvalidRequestError(
                f'job "{job_id}" has more than {MAX_ALLOCATIONS} allocations; choose one replica'
            )
    allocs = _live(state, namespace, spec.injected_job)
    if not allocs:
        raise InvalidRequestError(
            f'job "{spec.injected_job}" has no running allocations; see `nomadpy job status`'
        )
    effect = FaultEffect(unit=SERVICE_KINDS[spec.fault].unit)
    return StoredFault(
        status=ServiceFault(**asdict(spec), id=fault_id, namespace=namespace, effect=effect),
        replica=_replica(spec, allocs) if spec.replica else ("", ""),
    )


def nodes_of(state: Reads, row: StoredFault) -> tuple[str, ...]:
    """Return the nodes that have had the fault, or need it now."""
    allocs = _live(state, row.status.namespace, row.status.injected_job)
    return tuple(sorted({*row.node_ids, *(alloc.node_id for alloc in allocs if row.covers(alloc))}))


def destination_of(state: Reads, fault: ServiceFault, node_id: str) -> FaultDestination:
    """Return how the fault's caller reaches its job from one node."""
    job = state.job(fault.namespace, fault.job)
    if job is None or not fault.caller:
        return FaultDestination()
    blocks, registrations = services_of(job), state.services_by_job(job.namespace, job.id)
    services = {block.name for block in blocks} | {row.service_name for row in registrations}
    endpoints = {(virtual_address(state, job.namespace, name), 0) for name in services}
    # On another node, an address of the local bridge belongs to a different task.
    endpoints |= {
        (row.address, row.port)
        for row in registrations
        if row.port and (row.node_id == node_id or scope_of(state, row) != "node")
    }
    for alloc in _live(state, job.namespace, job.id):
        if endpoint := endpoint_of(state, alloc.id):
            endpoints.add((endpoint.address, 0))
        if alloc.node_id == node_id and (network := alloc.network_status):
            endpoints |= {(network.address, 0), (network.address_ipv6, 0)}
        if resources := alloc.allocated_resources:
            endpoints |= {(port.host_ip, port.value) for port in resources.shared.ports or ()}
    proxies = [block.proxy for block in blocks if block.proxy and block.proxy.port]
    endpoints |= {
        ((node.attributes or {}).get("unique.network.ip-address", ""), proxy.port)
        for proxy in proxies
        if proxy.publish
        for node in state.nodes()
    }
    stack = (job.meta or {}).get(STACK_KEY, "")
    names = services | {name.removeprefix(f"{stack}-") for name in services}
    return FaultDestination(
        endpoints=tuple(sorted((address, port) for address, port in endpoints if address)),
        proxy_ports=tuple(sorted({proxy.port for proxy in proxies})),
        services=tuple(sorted(services)),
        names=tuple(sorted(names)),
    )


def _validate(spec: ServiceFaultSpec) -> None:
    if spec.fault not in SERVICE_KINDS:
        raise InvalidRequestError(
            f'unknown fault "{spec.fault[:80]}": use one of {", ".join(SERVICE_KINDS)}'
        )
    parse_amount(spec.fault, spec.amount)
    if spec.fault != "kill" or spec.duration:
        check_duration(spec.duration)
    if not spec.job:
        raise InvalidRequestError("specify the job to inject the fault into")
    if spec.caller and SERVICE_KINDS[spec.fault].family != "network":
        raise InvalidRequestError(f"{spec.fault} does not apply to a link; remove the caller")
    if spec.caller and spec.replica:
        raise InvalidRequestError(
            "a fault on a link applies to every replica; remove the caller or the replica"
        )


def _replica(spec: ServiceFaultSpec, allocs: list[Allocation]) -> tuple[str, str]:
    if re.fullmatch(r"[0-9]{1,7}", spec.replica):
        matches = [alloc for alloc in allocs if alloc_index(alloc) == int(spec.replica)]
    elif re.fullmatch(r"[0-9a-f-]{8,36}", spec.replica):
        matches = [alloc for alloc in allocs if alloc.id.startswith(spec.replica)]
    else:
        raise InvalidRequestError(
            f"the replica must be an index or at least 8 characters of an allocation ID; got {spec.replica[:40]!r}"
        )
    replicas = {
        (alloc.name, alloc.node_id if alloc.job and alloc.job.type.startswith("sys") else "")
        for alloc in matches
    }
    if len(replicas) != 1:
        raise InvalidRequestError(
            f'{len(replicas)} running replicas of job "{spec.job}" match "{spec.replica}"; '
            "use an allocation ID from `nomadpy job status`"
        )
    return replicas.pop()


def _live(state: Reads, namespace: str, job_id: str) -> list[Allocation]:
    allocs = state.allocs_by_job(namespace, job_id)
    return [alloc for alloc in allocs if alloc.client_status in ("pending", "running")]


def services_of(job: Job) -> list[Service]:
    """Return a job's service blocks. Unlike registrations, they exist while its tasks are down."""
    return [
        resolved_service(job, group, task, service)
        for group in job.task_groups or ()
        for task in (None, *(group.tasks or ()))
        for service in (task or group).services or ()
    ]
