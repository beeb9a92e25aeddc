"""Map a task's port labels to container ports. Pure."""

from nomadpy.agent.drivers.base import (
    TaskConfig,
)
from nomadpy.agent.drivers.docker.container_config.permissions import (
    ConfigRefusedError,
)
from nomadpy.agent.drivers.docker.policy import (
    DockerTaskConfig,
)
from nomadpy.models.jobs.resources import PortMapping


def mapped_ports(config: DockerTaskConfig, task: TaskConfig) -> dict[str, int]:
    known = {port.label: port for port in _task_ports(task)}
    for label in (*config.ports, *config.port_map):
        if label not in known:
            raise ConfigRefusedError(f"Port {label!r} not found, check network block")
    if config.ports:
        return {label: known[label].to or known[label].value for label in config.ports}
    if config.port_map:
        return {
            label: config.port_map.get(label, port.to or port.value)
            for label, port in known.items()
        }
    task_labels = {p.label for p in _task_network_ports(task)}
    return {label: port.to or port.value for label, port in known.items() if label in task_labels}


def _task_ports(task: TaskConfig) -> list[PortMapping]:
    return [*task.ports, *_task_network_ports(task)]


def _task_network_ports(task: TaskConfig) -> list[PortMapping]:
    """Return the ports of the deprecated task-level network block."""
    networks = (task.resources.networks if task.resources else None) or []
    return [
        PortMapping(label=port.label, value=port.value, to=port.to, host_ip=network.ip)
        for network in networks
        for port in (*(network.reserved_ports or ()), *(network.dynamic_ports or ()))
    ]


def port_bindings(task: TaskConfig, mapped: dict[str, int]) -> dict[str, list[dict[str, str]]]:
    bindings: dict[str, list[dict[str, str]]] = {}
    for port in _task_ports(task):
        if port.label not in mapped:
            continue
        for kind in ("tcp", "udp"):
            bindings.setdefault(f"{mapped[port.label]}/{kind}", []).append(
                {"HostIp": port.host_ip, "HostPort": str(port.value)}
            )
    return bindings
