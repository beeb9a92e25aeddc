"""List the job features that are rejected, and those that are stored but have no effect.

The registration response warns about the latter, because users could not otherwise tell an
ignored setting from a pending one. Remove an entry when its feature is implemented.
"""

from __future__ import annotations

from collections import Counter

from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.service import ConsulUpstream, Service
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.proxy import REDIRECTED_PREFIX

NO_CONNECT = (
    "which is not supported; remove it. The built-in proxy supports connect { sidecar_service "
    "{ proxy { upstreams } } }"
)


def refused(job: Job) -> list[str]:
    """Why a job cannot be registered although it is valid; empty when it can."""
    return [
        f'group "{group.name}": service "{service.name}": {reason}'
        for group in job.task_groups or []
        for services in (group.services, *(task.services for task in group.tasks or []))
        for service in services or []
        for reason in _refused_of(service)
    ]


def _refused_of(service: Service) -> list[str]:
    connect = service.connect
    if connect is None:
        return []
    sidecar = connect.sidecar_service
    proxy = sidecar.proxy if sidecar is not None else None
    parts = {
        "native": connect.native or (sidecar is None and connect.gateway is None),
        "gateway": connect.gateway is not None,
        "transparent_proxy": proxy is not None and proxy.transparent_proxy is not None,
        "expose": proxy is not None and proxy.expose is not None,
    }
    found = [f"connect uses {name}, {NO_CONNECT}" for name, there in parts.items() if there]
    places = Counter(map(_place, service.upstreams))
    for one in service.upstreams:
        elsewhere = one.datacenter or one.destination_peer or one.destination_partition
        if not one.destination_name or not 0 < one.local_bind_port < 65536:
            found.append("an upstream requires destination_name and local_bind_port")
        elif places[_place(one)] > 1:
            found.append(f"two upstreams use local_bind_port {one.local_bind_port}")
        elif elsewhere or one.local_bind_socket_path or one.destination_type == "prepared_query":
            found.append(
                f'upstream "{one.destination_name}": only services in this cluster can be '
                "reached, and only through a port; remove datacenter, destination_peer, "
                "destination_partition, destination_type and local_bind_socket_path"
            )
    return list(dict.fromkeys(found))


def _place(upstream: ConsulUpstream) -> tuple[str, int]:
    """What no two upstreams may share: the port, unless they are redirected and have different addresses."""
    address = upstream.local_bind_address
    return address if address.startswith(REDIRECTED_PREFIX) else "", upstream.local_bind_port


def without_effect(job: Job, *, federated: bool = False) -> list[str]:
    """Sentences for the reply of a registration; empty when all of the job is acted on."""
    notes: list[str] = []
    if job.multiregion is not None and not federated:
        notes.append(
            "multiregion has no effect without server.federated_regions: the job runs in this region only"
        )
    for group in job.task_groups or []:
        notes += [f'group "{group.name}": {note}' for note in _group(group)]
    return notes


def _group(group: TaskGroup) -> list[str]:
    notes: list[str] = []
    for task in group.tasks or []:
        notes += [f'task "{task.name}": {note}' for note in _task(task)]
    return notes


def _task(task: Task) -> list[str]:
    notes: list[str] = []
    if task.resources and task.resources.secrets_mb > 1:
        notes.append("resources.secrets has no effect: the secrets/ directory is fixed at 1 MiB")
    return notes
