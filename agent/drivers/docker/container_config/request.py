"""Translate a task into a Docker Engine "create container" request. Pure.

Takes the task, the operator's policy, and a function that resolves symlinks on the host. Returns the JSON body and
the port mappings. Raises ConfigRefusedError if the policy forbids the config or its options conflict.
"""

import posixpath
from collections.abc import Callable
from typing import Any

import msgspec

from nomadpy.agent.drivers.base import (
    TaskConfig,
)
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.docker.container_config.labels import (
    container_labels,
)
from nomadpy.agent.drivers.docker.container_config.limits import (
    isolation_options,
    resource_limits,
)
from nomadpy.agent.drivers.docker.container_config.mounts import (
    container_binds,
    container_mounts,
)
from nomadpy.agent.drivers.docker.container_config.permissions import (
    ConfigRefusedError,
    check_permissions,
)
from nomadpy.agent.drivers.docker.container_config.ports import (
    mapped_ports,
    port_bindings,
)
from nomadpy.agent.drivers.docker.policy import (
    DockerPolicy,
    DockerTaskConfig,
    LoggingConfig,
)

# While the agent is down, the daemon's log files are the only copy.
_DEFAULT_LOGGING = {"max-file": "2", "max-size": "20m"}


class ContainerSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A "create container" request body and related details.

    ports: maps labels to container ports.
    """

    body: dict[str, Any]
    ports: dict[str, int]
    tty: bool


def container_spec(
    task: TaskConfig,
    policy: DockerPolicy,
    *,
    image: str,
    core_mhz: float = 0.0,
    resolve: Callable[[str], str] = posixpath.normpath,
    network_of: str = "",
) -> ContainerSpec:
    """Build the request. image: the local image's ID. core_mhz: needed for cpu_hard_limit.

    network_of: the container whose network this one shares, for a task that joins its group's network.

    Raises ConfigRefusedError, or ValueError if `config_errors` reports errors.
    """
    config = decode(task.config, DockerTaskConfig)
    check_permissions(config, task, policy, resolve)
    mapped = mapped_ports(config, task)
    joins = joins_network(config, task)
    if joins and config.port_map:
        raise ConfigRefusedError(
            "port_map cannot be used with a group network: set `to` in the group's port block instead"
        )
    endpoint = _endpoint(config)
    if joins and endpoint:
        raise ConfigRefusedError(
            "network_aliases, ipv4_address and ipv6_address cannot be used with a group network: set "
            "network_mode to the Docker network they apply to"
        )
    network = f"container:{network_of}" if joins else config.network_mode or "bridge"
    publishes = network not in ("host", "none") and not network.startswith("container:")
    if config.mac_address and publishes:
        # Daemons read it here from API 1.44 on, and from 1.52 on only here.
        endpoint["MacAddress"] = config.mac_address
    logging = _logging(config, task, policy)
    host: dict[str, Any] = {
        "Binds": container_binds(config, task, policy, resolve),
        "Mounts": container_mounts(config, task, policy, resolve),
        "NetworkMode": network,
        "LogConfig": {"Type": logging.type, "Config": logging.config},
        "RestartPolicy": {"Name": ""},
        **resource_limits(config, task, policy, core_mhz),
        **isolation_options(config, task, policy),
        **({} if joins else name_options(config)),
    }
    if task.name_server and not joins and not config.dns_servers:
        host["Dns"] = [task.name_server]
    container_ports = sorted(set(mapped.values()))
    if publishes:
        host["PortBindings"] = port_bindings(task, mapped)
    _drop_empty(host)
    body: dict[str, Any] = {
        "Image": image,
        "Env": [f"{name}={value}" for name, value in sorted(task.env.items())],
        # Our labels come last, so that a job cannot impersonate another allocation's container.
        "Labels": {**config.labels, **container_labels(task, policy.extra_labels)},
        "User": task.user,
        "WorkingDir": config.work_dir,
        # With a shared network these belong to the other container, see docker/join.py.
        "Hostname": "" if joins else config.hostname,
        "MacAddress": "" if joins else config.mac_address,
        "Tty": config.tty,
        "OpenStdin": config.interactive,
        "Entrypoint": config.entrypoint,
        "Cmd": [config.command, *config.args] if config.command else config.args,
        "ExposedPorts": {
            f"{port}/{kind}": {} for port in container_ports for kind in ("tcp", "udp")
        }
        if publishes
        else {},
        "HostConfig": host,
    }
    if config.attach:
        body["StdinOnce"] = config.interactive
        # The output belongs to the session, and may be a database dump.
        host["LogConfig"] = {"Type": "none"}
    if config.healthchecks.disable or config.attach:
        body["Healthcheck"] = {"Test": ["NONE"]}
    if endpoint:
        body["NetworkingConfig"] = {"EndpointsConfig": {network: endpoint}}
    _drop_empty(body)
    return ContainerSpec(
        body=body,
        ports=mapped,
        tty=config.tty,
    )


def joins_network(config: DockerTaskConfig, task: TaskConfig) -> bool:
    """Whether the container joins its group's network. The task's `network_mode` takes precedence."""
    return bool(task.network_namespace) and not config.network_mode


def name_options(config: DockerTaskConfig) -> dict[str, Any]:
    """Return the DNS options for the container that owns the network."""
    return {
        "Dns": config.dns_servers,
        "DnsSearch": config.dns_search_domains,
        "DnsOptions": config.dns_options,
        "ExtraHosts": config.extra_hosts,
    }


def _logging(config: DockerTaskConfig, task: TaskConfig, policy: DockerPolicy) -> LoggingConfig:
    requested = config.logging or policy.logging
    kind = requested.type or requested.driver
    if kind:
        return LoggingConfig(type=kind, config=requested.config)
    if task.has_result and policy.plugin == "docker" and not (requested.config or config.tty):
        # json-file replaces invalid UTF-8, including each character that spans a 16 KiB boundary.
        return LoggingConfig(type="local", config={**_DEFAULT_LOGGING, "compress": "false"})
    return LoggingConfig(type="json-file", config={**_DEFAULT_LOGGING, **requested.config})


def _endpoint(config: DockerTaskConfig) -> dict[str, Any]:
    result: dict[str, Any] = {"Aliases": config.network_aliases}
    addresses = {"IPv4Address": config.ipv4_address, "IPv6Address": config.ipv6_address}
    _drop_empty(addresses)
    result["IPAMConfig"] = addresses
    _drop_empty(result)
    return result


def _drop_empty(values: dict[str, Any]) -> None:
    """Remove unset values so that the daemon's defaults apply."""
    for name in [name for name, value in values.items() if value in ("", None, [], {}, 0)]:
        del values[name]
