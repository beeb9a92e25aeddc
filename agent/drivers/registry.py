"""The node's built-in and third-party drivers, by name, created from the client configuration."""

import asyncio
import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec

from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.drivers import optional, third_party
from nomadpy.agent.drivers.base import PROBE_TIMED_OUT, Driver, DriverFingerprint
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.policy import DockerPolicy
from nomadpy.agent.drivers.exec import ExecDriver, ExecPolicy
from nomadpy.agent.drivers.isolation.cgroups import DEFAULT_PARENT
from nomadpy.agent.drivers.isolation.cpu_control import CpuControl
from nomadpy.agent.drivers.isolation.dynamic_users import DEFAULT_IDS, DynamicUsers
from nomadpy.agent.drivers.mock import MockDriver
from nomadpy.agent.drivers.raw_exec import RawExecDriver, RawExecPolicy
from nomadpy.agent.drivers.supervisor.fork_client import ForkServer
from nomadpy.config import client_options
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import ConfigError

log = logs.get(__name__)

FINGERPRINT_TIMEOUT_S = 5.0
"""For the first fingerprint, which the agent's startup waits for."""
LATER_FINGERPRINT_TIMEOUT_S = 90.0


class Drivers(Mapping[str, Driver]):
    """The node's drivers by name, including disabled ones."""

    def __init__(self, drivers: Mapping[str, Driver]) -> None:
        self._drivers = dict(drivers)
        self._timeout_s = FINGERPRINT_TIMEOUT_S

    def __getitem__(self, name: str) -> Driver:
        return self._drivers[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._drivers)

    def __len__(self) -> int:
        return len(self._drivers)

    async def fingerprint_all(self) -> dict[str, DriverFingerprint]:
        """Fingerprint all drivers concurrently. One that fails or hangs is reported as undetected, with the reason."""
        names = list(self._drivers)
        timeout_s, self._timeout_s = self._timeout_s, LATER_FINGERPRINT_TIMEOUT_S
        fingerprints = await asyncio.gather(
            *(_fingerprint(self._drivers[n], timeout_s) for n in names)
        )
        return dict(zip(names, fingerprints, strict=True))

    async def close(self) -> None:
        """Close every driver. Tasks keep running."""
        for driver in self._drivers.values():
            await driver.close()


def build(
    plugins: Mapping[str, Mapping[str, Any]],
    clock: Clock,
    *,
    core_mhz: float = 0.0,
    cgroup_parent: str = DEFAULT_PARENT,
    options: Mapping[str, str] | None = None,
    mock: bool = False,
    state_dir: str = "",
    alloc_dir: str = "",
    chroot: Mapping[str, str] | None = None,
    dynamic_ids: range = DEFAULT_IDS,
    private: PrivatePaths | None = None,
    host_cores: frozenset[int] = frozenset(),
) -> Drivers:
    """Build the drivers. Raises ConfigError for an invalid plugin block.

    plugins: maps each driver name to the `config` of its plugin block. options: the client's legacy options, of which
    `driver.raw_exec.enable`, `docker.privileged.enabled`, `docker.volumes.enabled`, `driver.allowlist`,
    `driver.denylist` and `env.denylist` apply. mock: include the mock driver.

    state_dir: for state that survives agent restarts; "" disables it. alloc_dir: the parent of allocation directories.
    chroot: maps host paths to paths in `exec` containers; empty for the defaults. dynamic_ids: the UIDs of dynamic
    users. private: the paths hidden from isolated tasks. host_cores: the cores that tasks may not run on.
    """
    old = options or {}
    raw_exec = dict(plugins.get("raw_exec", {}))
    if "enabled" not in raw_exec and client_options.RAW_EXEC.read(old):
        raw_exec["enabled"] = True
    docker = dict(plugins.get("docker", {}))
    if "allow_privileged" not in docker and "docker.privileged.enabled" in old:
        docker["allow_privileged"] = client_options.DOCKER_PRIVILEGED.read(old)
    if "volumes" not in docker and "docker.volumes.enabled" in old:
        docker["volumes"] = {"enabled": client_options.DOCKER_VOLUMES.read(old)}
    withheld = {*client_options.ENV_DENIED.read(old), *client_options.ENV_BLACKLIST.read(old)}
    host_env = {name: value for name, value in os.environ.items() if name not in withheld}
    fork_server = ForkServer()
    cpu = CpuControl(host_cores)
    shared: dict[str, Any] = {
        "core_mhz": core_mhz,
        "cgroup_parent": cgroup_parent,
        "cpu": cpu,
        "private": private,
    }
    for_exec: dict[str, Any] = shared | {
        "chroot": chroot,
        "users": DynamicUsers(dynamic_ids, alloc_dir),
        "fork_server": fork_server,
        "host_env": host_env,
    }
    for_containers: dict[str, Any] = shared | {"state_dir": state_dir, "alloc_dir": alloc_dir}
    exec_policy = _policy("exec", plugins.get("exec", {}), ExecPolicy)
    sandbox = _checked("exec", lambda: ExecDriver(clock, exec_policy, **for_exec))
    drivers: dict[str, Driver] = {
        "raw_exec": _checked(
            "raw_exec",
            lambda: RawExecDriver(
                clock,
                _policy("raw_exec", raw_exec, RawExecPolicy),
                core_mhz=core_mhz,
                cgroup_parent=cgroup_parent,
                host_env=host_env,
                fork_server=fork_server,
                cpu=cpu,
            ),
        ),
        "exec": sandbox,
        "docker": _checked(
            "docker",
            lambda: DockerDriver(clock, _policy("docker", docker, DockerPolicy), **for_containers),
        ),
    }
    if mock:
        drivers["mock_driver"] = MockDriver(clock)
    drivers |= third_party.load(plugins, drivers)
    # A package may have provided one of these before it was built in, and may have running tasks.
    drivers |= optional.build(
        plugins, clock, drivers, sandbox=sandbox, for_exec=for_exec, for_containers=for_containers
    )
    for name in plugins:
        if name not in drivers and name != optional.PODMAN_PLUGIN:
            log.warning("plugin block refers to an unknown driver", driver=name)
    allowed = {
        *client_options.DRIVERS_ALLOWED.read(old),
        *client_options.DRIVER_WHITELIST.read(old),
    }
    denied = {*client_options.DRIVERS_DENIED.read(old), *client_options.DRIVER_BLACKLIST.read(old)}
    for name in sorted((allowed | denied) - drivers.keys()):
        log.warning("driver.allowlist or driver.denylist names an unknown driver", driver=name)
    if "exec" in denied and not allowed:
        # These can run any command in the same sandbox.
        denied |= {"java", "qemu"}
    return Drivers(
        {
            name: driver
            for name, driver in drivers.items()
            if name not in denied and (not allowed or name in allowed)
        }
    )


async def _fingerprint(driver: Driver, timeout_s: float) -> DriverFingerprint:
    try:
        async with asyncio.timeout(timeout_s):
            return await driver.fingerprint()
    except TimeoutError:
        log.warning("driver health check timed out", driver=driver.name, timeout_s=timeout_s)
        return DriverFingerprint(detected=False, healthy=False, description=PROBE_TIMED_OUT)
    except Exception as error:  # noqa: BLE001
        # Contain the driver's error; the agent starts without it.
        reason = without_errno(error) or type(error).__name__
        log.warning("failed to fingerprint driver", driver=driver.name, error=reason)
        return DriverFingerprint(detected=False, healthy=False, description=reason)


def _checked[D: Driver](name: str, make: Callable[[], D]) -> D:
    try:
        return make()
    except ValueError as error:
        raise ConfigError(f'plugin "{name}": {error}') from error


def _policy[P: msgspec.Struct](name: str, config: Mapping[str, Any], schema: type[P]) -> P:
    try:
        return decode(dict(config), schema)
    except ValueError as error:
        raise ConfigError(f'plugin "{name}": {error}') from error
