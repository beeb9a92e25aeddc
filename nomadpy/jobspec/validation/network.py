"""Validate the networks and ports of a group and its tasks."""

from collections.abc import Iterator

from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec.validation.patterns import valid_hostname
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.resources import NetworkResource, Port

MAX_PORT = 65535


def network_errors(group: TaskGroup) -> list[str]:
    """Validate the ports of a group and its tasks. Different tasks may use the same label."""
    problems: list[str] = []
    labels: dict[str, str] = {}
    # The owner of each static port, by host network.
    port_owners: dict[str, dict[int, str]] = {}
    if len(group.networks or []) > 1:
        problems.append(f"only one network block is allowed; found {len(group.networks or [])}")
    for network in group.networks or []:
        for port in _ports(network):
            problems += _label_error(port, labels, "taskgroup network")
            problems += _static_errors(port, port_owners, f"taskgroup network:{port.label}")
            problems += _target_errors(port)
            if port.ignore_collision and network.mode not in ("", "host"):
                problems.append(
                    f"Port {go_quote(port.label)} collision may not be ignored on non-host network mode {go_quote(network.mode)}"
                )
        problems += _mode_errors(network)
    for task in group.tasks or []:
        visible = dict(labels)
        for network in (task.resources.networks if task.resources else None) or []:
            for port in _ports(network):
                problems += _label_error(port, visible, f"task {go_quote(task.name)}")
                problems += _static_errors(port, port_owners, f"{task.name}:{port.label}")
    return problems


def _ports(network: NetworkResource) -> Iterator[Port]:
    yield from network.reserved_ports or []
    yield from network.dynamic_ports or []


def _label_error(port: Port, labels: dict[str, str], owner: str) -> list[str]:
    if not port.label:
        return ["Port label must not be empty"]
    if port.label in labels:
        return [f"Port label {port.label} already in use by {labels[port.label]}"]
    labels[port.label] = owner
    return []


def _static_errors(port: Port, port_owners: dict[str, dict[int, str]], owner: str) -> list[str]:
    if port.value == 0:
        return []
    if port.value < 0:
        return [f"Port {port.label} ({port.value}) cannot be negative"]
    if port.value > MAX_PORT:
        return [f"Port {port.label} ({port.value}) cannot be greater than {MAX_PORT}"]
    owners = port_owners.setdefault(port.host_network or "default", {})
    if port.value in owners and not port.ignore_collision:
        return [f"Static port {port.value} already reserved by {owners[port.value]}"]
    owners[port.value] = owner
    return []


def _target_errors(port: Port) -> list[str]:
    if port.to < -1:
        return [f"Port {go_quote(port.label)} cannot be mapped to negative value {port.to}"]
    if port.to > MAX_PORT:
        return [
            f"Port {go_quote(port.label)} cannot be mapped to a port ({port.to}) greater than {MAX_PORT}"
        ]
    return []


def _mode_errors(network: NetworkResource) -> list[str]:
    problems: list[str] = []
    mode = network.mode
    if mode not in ("", "none", "bridge", "host") and not mode.startswith("cni/"):
        problems.append(f"invalid network mode {go_quote(mode)}")
    if network.hostname:
        if mode in ("", "host", "none"):
            problems.append("hostname is only supported on bridge or CNI networks")
        elif "${" not in network.hostname and not valid_hostname(network.hostname):
            problems.append(f"Hostname {go_quote(network.hostname)} is not a valid DNS name")
    return problems
