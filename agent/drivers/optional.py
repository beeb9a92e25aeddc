"""Create the drivers whose runtime most nodes lack: `java`, `podman` and `qemu`."""

from collections.abc import Callable, Container, Mapping
from typing import Any

from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.exec import ExecDriver
from nomadpy.agent.drivers.java.config import JavaPolicy
from nomadpy.agent.drivers.java.driver import JavaDriver
from nomadpy.agent.drivers.podman.config import PodmanPolicy
from nomadpy.agent.drivers.podman.driver import PodmanDriver
from nomadpy.agent.drivers.qemu.config import QemuPolicy
from nomadpy.agent.drivers.qemu.driver import QemuDriver
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import ConfigError

PODMAN_PLUGIN = "nomad-driver-podman"
"""What Nomad calls the `podman` driver's plugin block."""


def build(
    plugins: Mapping[str, Mapping[str, Any]],
    clock: Clock,
    taken: Container[str],
    *,
    sandbox: ExecDriver,
    for_exec: Mapping[str, Any],
    for_containers: Mapping[str, Any],
) -> dict[str, Driver]:
    """Return the drivers whose name is not taken. for_exec, for_containers: arguments of ExecDriver and DockerDriver.

    Raises ConfigError for an invalid plugin block.
    """
    blocks = {**plugins, "podman": podman_block(plugins)}
    factories: dict[str, Callable[[dict[str, Any]], Driver]] = {
        "java": lambda block: JavaDriver(clock, decode(block, JavaPolicy), sandbox, **for_exec),
        "podman": lambda block: PodmanDriver(clock, decode(block, PodmanPolicy), **for_containers),
        "qemu": lambda block: QemuDriver(clock, decode(block, QemuPolicy), sandbox, **for_exec),
    }
    drivers: dict[str, Driver] = {}
    for name, make in factories.items():
        if name in taken:
            continue
        try:
            drivers[name] = make(dict(blocks.get(name, {})))
        except ValueError as error:
            raise ConfigError(f'plugin "{name}": {error}') from error
    return drivers


def podman_block(plugins: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
    """Return the `podman` driver's settings, under either name."""
    return {**plugins.get(PODMAN_PLUGIN, {}), **plugins.get("podman", {})}
