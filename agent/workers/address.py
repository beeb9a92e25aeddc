"""Decide where a worker listens, and where its node may connect. Pure."""

from collections.abc import Callable
from typing import NamedTuple

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.jobspec.workers import CONTAINER_DRIVERS, container_network_mode
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.models.jobs.run import Workers
from nomadpy.models.jobs.workers import DEFAULT_PORT, PORT_LABEL

LOOPBACK = "127.0.0.1"
_WITHOUT_HOST_PORTS = ("none", "container:", "task:")
"""In these network modes, a container can neither listen on a port of the host nor map one."""


class Address(NamedTuple):
    """netns: the path of the network namespace to connect from, or "" for the host's."""

    host: str
    port: int
    netns: str = ""


def listen_port(task: HookedTask, settings: Workers) -> int:
    """Return the port that the task is told to listen on."""
    assigned = _assigned_port(task)
    return settings.port or (assigned.value if assigned else DEFAULT_PORT)


def listen_host(task: HookedTask) -> str:
    """Return the narrowest address on which the node can reach the task."""
    has_own_network = task.task.driver in CONTAINER_DRIVERS and task.alloc_network is None
    return "0.0.0.0" if has_own_network else LOOPBACK  # noqa: S104 - inside the container


def addresses_of(
    task: HookedTask, settings: Workers, inside: Callable[[str], str]
) -> list[Address]:
    """Return the addresses to try, which all belong to the task.

    On the host's network, that is only the port that the scheduler assigned. With any other, a job could have its node send
    requests to another program on the host.
    """
    port = listen_port(task, settings)
    if (network := task.alloc_network) is not None:
        hosts = filter(None, (LOOPBACK, network.status.address))
        return [Address(host, port, network.namespace) for host in hosts]
    if task.network is not None and task.network.ip:
        return [Address(task.network.ip, port, inside(task.network.ip))]
    assigned = _assigned_port(task)
    is_off_host = container_network_mode(task.task).startswith(_WITHOUT_HOST_PORTS)
    if assigned is None or is_off_host:
        return []
    hosts = filter(None, dict.fromkeys((LOOPBACK, assigned.host_ip)))
    return [Address(host, assigned.value) for host in hosts]


def _assigned_port(task: HookedTask) -> PortMapping | None:
    """Only a group's port counts, because a job can choose the number of one in a task's `resources`."""
    allocated = task.alloc.allocated_resources
    ports = (allocated.shared.ports if allocated else None) or ()
    return next((port for port in ports if port.label == PORT_LABEL), None)
