"""Find the allocations that a service fault applies to, and the addresses at which a caller reaches a job. Pure."""

import itertools
import re

from msgspec.structs import asdict, replace

from nomadpy.config.addresses import is_ip
from nomadpy.feature_state.network.alloc_endpoints import endpoint_of
from nomadpy.feature_state.network.instance_addresses import scope_of
from nomadpy.feature_state.network.virtual_addresses import virtual_address
from nomadpy.jobspec.connect_variables import resolved_service
from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.calls.service_faults import FaultDestination
from nomadpy.models.faults import (
    KILLING_KINDS,
    SERVICE_KINDS,
    SPLIT,
    FaultEffect,
    FaultMember,
    JobAddress,
    ServiceFault,
    ServiceFaultSpec,
    StoredFault,
    parse_endpoint,
    parse_groups,
    split_port,
)
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.service import Service
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.applications.faults.amounts import check_duration, parse_amount
from nomadpy.state.reads import Reads

MAX_ALLOCATIONS = 100
MAX_MEMBERS = 16


def new_fault(state: Reads, namespace: str, spec: ServiceFaultSpec, fault_id: str) -> StoredFault:
    """Validate a request, and return its row without times. Raises InvalidRequestError and NotFoundError."""
    _validate(spec)
    effect = FaultEffect(unit=SERVICE_KINDS[spec.fault].unit)
    status = ServiceFault(**asdict(spec), id=fault_id, namespace=namespace, effect=effect)
    if spec.fault == SPLIT:
        return StoredFault(status=status, groups=_groups(state, namespace, spec))
    if ":" in spec.job and state.job(namespace, spec.job) is None:
        job_id, port = split_port(spec.job)
        # On a link, a name with a dot is a host, even if a job is named after it.
        if port and state.job(namespace, job_id) and not (spec.caller and "." in job_id):
            return _on_port(state, replace(status, job=job_id, port=port))
        outside = _outside(spec)
        _member(state, namespace, ServiceFaultSpec(job=spec.caller))
        return StoredFault(status=status, outside=outside)
    return StoredFault(status=status, replica=_member(state, namespace, spec).replica)


def _on_port(state: Reads, fault: ServiceFault) -> StoredFault:
    if SERVICE_KINDS[fault.fault].family != "network" or fault.fault == "dns":
        raise InvalidRequestError(f"{fault.fault} does not apply to a port; remove :{fault.port}")
    return StoredFault(status=fault, replica=_member(state, fault.namespace, fault).replica)


def _outside(spec: ServiceFaultSpec) -> tuple[str, int]:
    endpoint = parse_endpoint(spec.job)
    if endpoint is None or not spec.caller:
        raise InvalidRequestError(
            "write a running job's port as JOB:PORT, and an outside dependency as CALLER/HOST:PORT, such as "
            f"web/api.example.com:443; got {spec.target[:128]!r}"
        )
    if spec.fault == "dns" and is_ip(endpoint[0]):
        raise InvalidRequestError(f"dns does not apply to the address {endpoint[0]}; use its name")
    return endpoint


def _groups(
    state: Reads, namespace: str, spec: ServiceFaultSpec
) -> tuple[tuple[FaultMember, ...], ...]:
    parsed = parse_groups(spec.job)
    if spec.caller or spec.replica or not 0 < sum(map(len, parsed)) <= MAX_MEMBERS:
        raise InvalidRequestError(
            f"a split takes two or more groups with up to {MAX_MEMBERS} members in all, such as web+db#0/db#1; "
            f"got {spec.target[:128]!r}"
        )
    groups = tuple(
        tuple(
            _member(state, namespace, ServiceFaultSpec(job=job, replica=replica))
            for job, replica in group
        )
        for group in parsed
    )
    seen = set[str]()
    for member in itertools.chain.from_iterable(groups):
        for alloc in filter(member.covers, _live(state, namespace, member.job)):
            if alloc.id in seen:
                raise InvalidRequestError(f"{alloc.name} is in the split twice; list it once")
            seen.add(alloc.id)
            # Elsewhere, NAT and proxies hide which replica a packet belongs to.
            if any(member.replica) and not endpoint_of(state, alloc.id):
                raise InvalidRequestError(
                    f"{alloc.name} has no address in the cluster network, which a split between replicas requires; "
                    "see `nomadpy network enable`"
                )
    return groups


def _member(state: Reads, namespace: str, spec: ServiceFaultSpec) -> FaultMember:
    """Check the jobs that a request names, and return where the fault is injected."""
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
    replica = _replica(spec, allocs) if spec.replica else ("", "")
    return FaultMember(job=spec.injected_job, replica=replica)


def nodes_of(state: Reads, row: StoredFault) -> tuple[str, ...]:
    """Return the nodes that have had the fault, or need it now."""
    fault = row.status
    allocs = [alloc for job in fault.injected_jobs for alloc in _live(state, fault.namespace, job)]
    return tuple(sorted({*row.node_ids, *(alloc.node_id for alloc in allocs if row.covers(alloc))}))


def destination_of(state: Reads, fault: ServiceFault, node_id: str) -> FaultDestination:
    """Return how the fault's caller reaches its job from one node."""
    job = state.job(fault.namespace, fault.job)
    if job is None or not fault.caller:
        return FaultDestination()
    if fault.port:
        return _port_destination(state, job, node_id, fault.port)
    return _job_destination(state, job, node_id)


def job_addresses(state: Reads, namespace: str, job_id: str) -> list[JobAddress]:
    """Return the addresses at which callers on any node reach a job. Raises NotFoundError."""
    job = state.job(namespace, job_id)
    if job is None:
        raise NotFoundError(f'job "{job_id[:128]}" not found in namespace "{namespace}"')
    endpoints = _job_destination(state, job, "").endpoints
    return [JobAddress(address=address, port=port) for address, port in endpoints]


def member_destinations(
    state: Reads, row: StoredFault, node_id: str
) -> tuple[tuple[FaultDestination, ...], ...]:
    """Return how the members of a split's groups are reached from one node."""

    def destination(member: FaultMember) -> FaultDestination:
        job = state.job(row.status.namespace, member.job)
        if job and not any(member.replica):
            return _job_destination(state, job, node_id)
        # Replicas share a virtual address. It preserves the sender's, so the receiving side drops those packets.
        allocs = filter(member.covers, _live(state, row.status.namespace, member.job))
        endpoints = {pair for alloc in allocs for pair in _alloc_endpoints(state, alloc, node_id)}
        return FaultDestination(endpoints=tuple(sorted(endpoints)))

    return tuple(tuple(map(destination, group)) for group in row.groups)


def _alloc_endpoints(state: Reads, alloc: Allocation, node_id: str) -> set[tuple[str, int]]:
    endpoints = set[tuple[str, int]]()
    if endpoint := endpoint_of(state, alloc.id):
        endpoints.add((endpoint.address, 0))
    if alloc.node_id == node_id and (network := alloc.network_status):
        endpoints |= {(network.address, 0), (network.address_ipv6, 0)}
    if resources := alloc.allocated_resources:
        endpoints |= {(port.host_ip, port.value) for port in resources.shared.ports or ()}
    return {(address, port) for address, port in endpoints if address}


def _job_destination(state: Reads, job: Job, node_id: str) -> FaultDestination:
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
        endpoints |= _alloc_endpoints(state, alloc, node_id)
    return _destination(state, job, blocks, services, endpoints)


def _port_destination(state: Reads, job: Job, node_id: str, port: int) -> FaultDestination:
    """Like `_job_destination`, but with only the ways that lead to the port on which the tasks listen."""
    labels = {str(port)}
    endpoints = set[tuple[str, int]]()
    for alloc in _live(state, job.namespace, job.id):
        own_addresses = (pair[0] for pair in _alloc_endpoints(state, alloc, node_id) if not pair[1])
        endpoints |= {(address, port) for address in own_addresses}
        mappings = alloc.allocated_resources.shared.ports if alloc.allocated_resources else None
        for mapping in mappings or ():
            if port == (mapping.to if mapping.to > 0 else mapping.value):
                labels.add(mapping.label)
                endpoints.add((mapping.host_ip, mapping.value))
    all_blocks = services_of(job)
    endpoints |= {(virtual_address(state, job.namespace, b.name), port) for b in all_blocks}
    blocks = [block for block in all_blocks if block.port_label in labels]
    return _destination(state, job, blocks, {block.name for block in blocks}, endpoints)


def _destination(
    state: Reads,
    job: Job,
    blocks: list[Service],
    services: set[str],
    endpoints: set[tuple[str, int]],
) -> FaultDestination:
    """Add the proxy ports of the service blocks, and the DNS labels of the services."""
    proxies = [block.proxy for block in blocks if block.proxy and block.proxy.port]
    endpoints = endpoints | {
        ((node.attributes or {}).get("unique.network.ip-address", ""), proxy.port)
        for proxy in proxies
        if proxy.publish
        for node in state.nodes()
    }
    stack = owning_stack(job) or ""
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
    if spec.stays_down and spec.fault not in KILLING_KINDS:
        raise InvalidRequestError(f"StaysDown applies only to {' and '.join(KILLING_KINDS)}")
    if not spec.is_instant or spec.duration:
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
