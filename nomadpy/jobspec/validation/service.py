"""Validate services and their checks, in groups and in tasks."""

import re
from collections.abc import Sequence

from nomadpy.hcl.durations import format_duration, go_quote
from nomadpy.jobspec.validation.error_list import nested
from nomadpy.jobspec.validation.ingress import ingress_errors
from nomadpy.jobspec.validation.patterns import valid_label
from nomadpy.jobspec.validation.proxy import group_proxy_errors, proxy_errors
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.service import Service, ServiceCheck
from nomadpy.models.jobs.task import Task
from nomadpy.runtime.units import SECOND

ADDRESS_MODES = ("auto", "alloc", "auto_advertise", "driver", "host")
PROVIDERS = ("consul", "nomad")
CHECK_TYPES = ("http", "tcp", "script", "grpc")
ON_UPDATE = ("require_healthy", "ignore_warnings", "ignore")
_ABSOLUTE_URL = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://")
MIN_CHECK_INTERVAL = SECOND
MIN_CHECK_TIMEOUT = SECOND
MAX_CHECK_DELAY_S = 8760 * 3600


def group_service_errors(group: TaskGroup) -> list[str]:
    """Validate group-level services."""
    labels = _group_ports(group)
    problems: list[str] = []
    problems += _unique(group.services or [])
    problems += group_proxy_errors(group)
    tasks = {task.name for task in group.tasks or []}
    for service in group.services or []:
        inner = _service_errors(service, labels)
        for check in service.checks or []:
            owner = check.task_name or service.task_name
            if check.type == "script" and not owner:
                inner.append(
                    f"Check {check.name} invalid: Service {service.name} has a script check, which must specify a task"
                )
            elif owner and owner not in tasks:
                inner.append(f"Check {check.name} invalid: refers to non-existent task {owner}")
        problems += nested(f"Service {service.name} validation failed", inner)
    return problems


def task_service_errors(task: Task, group: TaskGroup) -> list[str]:
    """Validate task-level services."""
    labels = _group_ports(group)
    for network in (task.resources.networks if task.resources else None) or []:
        for port in [*(network.reserved_ports or []), *(network.dynamic_ports or [])]:
            labels.add(port.label)
    problems = _unique(task.services or [])
    for service in task.services or []:
        inner = _service_errors(service, labels)
        problems += nested(f"service {go_quote(service.name)} validation failed", inner)
    return problems


def _group_ports(group: TaskGroup) -> set[str]:
    return {
        port.label
        for network in group.networks or []
        for port in [*(network.reserved_ports or []), *(network.dynamic_ports or [])]
    }


def _unique(services: Sequence[Service]) -> list[str]:
    problems: list[str] = []
    seen: set[tuple[str, str]] = set()
    for service in services:
        key = (service.name, service.port_label)
        if key in seen:
            problems.append(f"service {go_quote(service.name)} is duplicate")
        seen.add(key)
    return problems


def _service_errors(service: Service, labels: set[str]) -> list[str]:
    problems: list[str] = []
    if not valid_label(service.name):
        problems.append(
            "Service name must be valid per RFC 1123 and can contain only alphanumeric characters or dashes and must be "
            f"no longer than 63 characters: {go_quote(service.name)}"
        )
    if service.address_mode not in ("", *ADDRESS_MODES):
        known = ", ".join(go_quote(mode) for mode in ADDRESS_MODES)
        problems.append(
            f"Service address_mode must be one of {known}; not {go_quote(service.address_mode)}"
        )
    if service.address and service.address_mode not in ("", "auto"):
        problems.append(
            f'Service address_mode must be "auto" if address is set; not {go_quote(service.address_mode)}'
        )
    if service.provider not in PROVIDERS:
        problems.append(
            f'Service provider must be "consul", or "nomad"; not {go_quote(service.provider)}'
        )
    if service.on_update not in ("", *ON_UPDATE):
        problems.append(
            f"Service on_update must be one of {', '.join(ON_UPDATE)}; not {go_quote(service.on_update)}"
        )
    if service.provider == "nomad" and service.connect is not None:
        problems.append(f'Service {service.name} is Connect Native and requires provider "consul"')
    problems += _port_errors(
        service.port_label,
        labels,
        f"port label {go_quote(service.port_label)} referenced by services {service.name} does not exist",
    )
    problems += proxy_errors(service)
    problems += ingress_errors(service)
    for check in service.checks or []:
        inner = _check_errors(check, service, labels)
        problems += [f"Check {check.name} invalid: {problem}" for problem in inner]
    return problems


def _port_errors(label: str, labels: set[str], text: str) -> list[str]:
    # A number is already a port, and interpolated values are known only on the client.
    if not label or label in labels or label.isdigit() or "${" in label:
        return []
    return [text]


def _check_errors(check: ServiceCheck, service: Service, labels: set[str]) -> list[str]:
    problems: list[str] = []
    if not check.type:
        problems.append("check type is required")
    elif check.type not in CHECK_TYPES:
        choices = ", ".join(go_quote(name) for name in CHECK_TYPES)
        problems.append(f"check type must be one of {choices}; not {go_quote(check.type)}")
    if check.interval < MIN_CHECK_INTERVAL:
        problems.append(
            f"interval ({format_duration(check.interval)}) cannot be lower than {format_duration(MIN_CHECK_INTERVAL)}"
        )
    if check.timeout < MIN_CHECK_TIMEOUT:
        problems.append(
            f"timeout ({format_duration(check.timeout)}) is lower than required minimum timeout {format_duration(MIN_CHECK_TIMEOUT)}"
        )
    if check.type == "http" and not check.path:
        problems.append("http type must have http path")
    if check.type == "http" and _ABSOLUTE_URL.match(check.path):
        problems.append("relative http path is required, not a URL")
    if check.type == "script" and not check.command:
        problems.append("script type must have a valid script path")
    is_known = check.protocol in ("", "http", "https") or "${" in check.protocol
    if check.type == "http" and not is_known:
        problems.append(f"check protocol must be http or https; not {go_quote(check.protocol)}")
    if check.address_mode not in ("", *ADDRESS_MODES):
        problems.append(
            f"address_mode must be alloc, driver or host; not {go_quote(check.address_mode)}"
        )
    if check.on_update not in ("", *ON_UPDATE):
        problems.append(
            f"on_update must be one of {', '.join(ON_UPDATE)}; not {go_quote(check.on_update)}"
        )
    if check.initial_status not in ("", "passing", "warning", "critical"):
        problems.append(
            f"invalid initial check state ({check.initial_status}), must be one of critical, warning, passing or empty"
        )
    if check.type != "script" and not check.port_label and not service.port_label:
        problems.append(
            f"{check.type} checks require a port but neither check nor service {go_quote(service.name)} have a port"
        )
    problems += _port_errors(
        check.port_label, labels, f"port label {go_quote(check.port_label)} does not exist"
    )
    periods = {"start_period": check.start_period, "initial_delay": check.initial_delay}
    problems += [
        f"{name} cannot be negative or longer than 8760h, but is {format_duration(ns)}"
        for name, ns in periods.items()
        if ns and not 0 < ns <= MAX_CHECK_DELAY_S * SECOND
    ]
    if check.fail_deployment and check.on_update == "ignore":
        problems.append('fail_deployment cannot be combined with on_update = "ignore"')
    if check.check_restart is not None:
        if check.check_restart.limit < 0:
            problems.append("limit must be greater than or equal to 0")
        if (check.check_restart.grace or 0) < 0:
            problems.append("grace period cannot be negative")
    return problems
