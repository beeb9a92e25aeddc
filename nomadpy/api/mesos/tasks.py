"""Convert a Mesos command task to a framework task. Pure."""

import math
from typing import Any

import msgspec

from nomadpy.api.mesos.events import OFFERED_PORTS, core_mhz
from nomadpy.api.mesos.messages import CommandInfo, TaskInfo
from nomadpy.models.frameworks.framework_api import Offer
from nomadpy.runtime.errors import InvalidRequestError

MIN_DISK_MB = 300
MIN_MEMORY_MB = 10
_MAX_AMOUNT = 1e9


def task_of(sent: dict[str, Any], offer: Offer) -> dict[str, Any]:
    """Return an entry of an accept call's `Tasks`. Raises InvalidRequestError for an unsupported or invalid field."""
    try:
        info = msgspec.convert(sent, TaskInfo, strict=False)
    except msgspec.ValidationError as error:
        raise InvalidRequestError(
            f"unsupported task: {error}; only command tasks are supported, as described in "
            "docs/how-to/frameworks.md"
        ) from error
    command = info.command
    task: dict[str, Any] = {
        "Name": "task",
        **_program(info, offer),
        "Env": {
            "MESOS_SANDBOX": "${NOMAD_TASK_DIR}",
            **{
                variable.name: _literal(variable.value)
                for variable in command.environment.variables
            },
        },
        "Meta": {label.key: _literal(label.value) for label in info.labels.labels},
        "User": _literal(command.user),
        "Artifacts": _artifacts(command),
        "Resources": {
            "CPU": max(1, math.floor(_amount(info, "cpus") * core_mhz(offer))),
            "MemoryMB": max(MIN_MEMORY_MB, math.floor(_amount(info, "mem"))),
        },
    }
    if info.kill_policy and info.kill_policy.grace_period:
        task["KillTimeout"] = info.kill_policy.grace_period.nanoseconds
    group: dict[str, Any] = {
        "Tasks": [task],
        "EphemeralDisk": {"SizeMB": max(MIN_DISK_MB, math.floor(_amount(info, "disk")))},
    }
    if ports := [{"Label": f"port{port}", "Value": port} for port in _ports(info)]:
        group["Networks"] = [{"Mode": "host", "ReservedPorts": ports}]
    return {"ID": info.task_id.value, "Group": group}


def _program(info: TaskInfo, offer: Offer) -> dict[str, Any]:
    command, container = info.command, info.container
    if not command.value and (command.shell or container is None):
        raise InvalidRequestError("command.value is empty; set it to the command to run")
    if command.shell:
        program, arguments = "/bin/sh", ["-c", command.value]
    else:
        # Mesos passes a container all arguments, but treats a process's first one as its name.
        program, arguments = command.value, command.arguments[0 if container else 1 :]
    arguments = [_literal(argument) for argument in arguments]
    if container is None:
        in_sandbox = ["-c", 'cd "$MESOS_SANDBOX" && exec "$@"', "sh", _literal(program)]
        return {
            "Driver": "exec" if "exec" in offer.drivers else "raw_exec",
            "Config": {"command": "/bin/sh", "args": [*in_sandbox, *arguments]},
        }
    config: dict[str, Any] = {
        "args": arguments,
        "image": _literal(container.docker.image),
        "force_pull": container.docker.force_pull_image,
        "network_mode": "host",
    }
    if command.shell:
        config["entrypoint"] = [program]
    elif program:
        config["command"] = _literal(program)
    return {"Driver": "docker", "Config": config}


def _artifacts(command: CommandInfo) -> list[dict[str, Any]]:
    artifacts = []
    for uri in command.uris:
        options = {} if uri.extract and not uri.executable else {"archive": "false"}
        if uri.output_file:
            options["filename"] = uri.output_file
        artifacts.append({"GetterSource": uri.value, "GetterOptions": options, "Chown": True})
    return artifacts


def _amount(info: TaskInfo, name: str) -> float:
    amounts = [
        resource.scalar.value
        for resource in info.resources
        if resource.name == name and resource.scalar
    ]
    if not all(0 <= amount <= _MAX_AMOUNT for amount in amounts):
        raise InvalidRequestError(f'resource "{name}" must be between 0 and {_MAX_AMOUNT:.0f}')
    return sum(amounts)


def _ports(info: TaskInfo) -> list[int]:
    ports: list[int] = []
    for resource in info.resources:
        for port_range in resource.ranges.range if resource.ranges else ():
            if (
                port_range.end < port_range.begin
                or len(ports) + port_range.end - port_range.begin >= OFFERED_PORTS
            ):
                raise InvalidRequestError(f"a task can use up to {OFFERED_PORTS} offered ports")
            ports += range(port_range.begin, port_range.end + 1)
    return ports


def _literal(text: str) -> str:
    """Keep the client from interpolating `${...}`, which is meant for the task's shell."""
    return text.replace("${", "$${")
