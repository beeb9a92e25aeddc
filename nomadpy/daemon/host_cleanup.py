"""Remove what a stopped client left on its host. Every step is idempotent."""

import asyncio
import contextlib
import os
import shutil
import signal
import socket
from collections.abc import Callable
from pathlib import Path

from nomadpy.agent.alloc_dir import mounts
from nomadpy.agent.alloc_dir.mount_stage import release_stages
from nomadpy.agent.alloc_dir.mount_table import MountTable
from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers import shutdown
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.drivers.supervisor import process
from nomadpy.agent.drivers.supervisor.client import SupervisorClient, SupervisorGoneError
from nomadpy.agent.drivers.supervisor.fork_client import ForkServer
from nomadpy.agent.host_firewall.ruleset import remove_exceptions
from nomadpy.agent.ingress.haproxy import Haproxy
from nomadpy.agent.ingress.keepalived import Keepalived
from nomadpy.agent.network.alloc_networks import AllocNetworks
from nomadpy.agent.network.firewall import VARIANTS, Firewall
from nomadpy.agent.network.plugins import Plugins, search_path
from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.agent.orphans.sweep import OrphanSweep
from nomadpy.agent.overlay import kernel
from nomadpy.agent.overlay.membership import STATE_DIR_NAME
from nomadpy.agent.perimeter.guard import STATE_FILE as PERIMETER_FILE
from nomadpy.agent.perimeter.kernel import PerimeterKernel
from nomadpy.agent.policy.enforcer import STATE_FILE as POLICY_FILE
from nomadpy.agent.policy.kernel import PolicyKernel
from nomadpy.agent.proxy.controller.client import ProxyClient, ProxyError
from nomadpy.agent.proxy.messages import Request
from nomadpy.agent.state.orphaned_tasks import stop_orphan
from nomadpy.agent.volumes.conflicts.directories import Directories
from nomadpy.config.model import Config
from nomadpy.daemon import systemd
from nomadpy.daemon.setup.client_settings import network_settings
from nomadpy.daemon.setup.devices import driver_plugins
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.runtime import programs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import ConfigError, DefiniteError
from nomadpy.runtime.files.data_dir_lock import is_locked, lock_data_dir
from nomadpy.runtime.files.presence import exists

_COMMAND_TIMEOUT_S = 60.0
_LEASES = "/var/lib/cni/networks"
_EXIT_WAIT_S = 20.0

Report = Callable[[str], None]


def clean_up(config: Config, report: Report, *, force: bool) -> None:
    """Raises NomadError if the agent is running, if tasks are running without `force`, or if a step fails."""
    alloc_dir = config.client.alloc_dir
    client_state = Path(config.client.state_dir)
    if is_locked(config.data_dir):
        raise ConfigError(
            f"data_dir {config.data_dir} is in use by another agent. Stop it, and run this command again."
        )
    with contextlib.closing(lock_data_dir(Path(config.data_dir))):
        if running := shutdown.running_tasks(alloc_dir):
            if not force:
                raise DefiniteError(
                    f"tasks are still running ({len(running)}). Start the agent and drain the node,"
                    " or use -force to stop them."
                )
            report(f"Stopped tasks: {shutdown.stop_tasks(alloc_dir)}")
        allocs = asyncio.run(_remove_workloads(config, report))
        for path in Directories(config.client.state_dir).note_all_stopped():
            report(f"Warning: {path} is not the directory that its tasks wrote to")
        if os.geteuid() == 0:
            _remove_networks(network_settings(config), client_state, allocs, report)
            if remove_exceptions(client_state):
                report("Removed the host firewall's rules for tasks")
            _unmount_below(os.path.realpath(alloc_dir), allocs, report)
            systemd.stop_tasks_units(alloc_dir)
            _remove_cgroups(allocs)
    report("Cleanup complete.")


async def _remove_workloads(config: Config, report: Report) -> list[str]:
    """Remove containers and task records, and stop the proxy. Returns the allocation IDs."""
    client = config.client
    directories = HostDirectories(Path(client.alloc_dir))
    allocs = await directories.known()
    drivers = build(driver_plugins(config.plugins), SystemClock(), options=client.options)
    try:
        for alloc_id in allocs:
            if not await stop_orphan(drivers, directories, alloc_id):
                raise DefiniteError(
                    f"cannot remove the tasks of allocation {alloc_id}. If Docker is installed, start it and retry."
                )
    finally:
        await drivers.close()
    orphans = OrphanSweep(directories, {}, {}, dict, report)
    await orphans.sweep()
    if orphans.survivors:
        raise DefiniteError(
            f"processes of allocation {min(orphans.survivors).alloc_id} cannot be killed. Retry, or reboot."
        )
    exiting = []
    for alloc_id in allocs:
        state = os.path.join(directories.root(alloc_id), STATE_DIR)
        with contextlib.suppress(SupervisorGoneError, ProcessLookupError):
            exiting.append((await SupervisorClient(state, ForkServer()).request("ping"))["pid"])
            os.kill(exiting[-1], signal.SIGTERM)
    with contextlib.suppress(ProxyError):
        proxy = ProxyClient(os.path.join(client.state_dir, "proxy"))
        exiting.append((await proxy.request(Request(op="stop"))).pid)
        report("Stopped the service proxy")
    haproxy = Haproxy(Path(client.state_dir) / "ingress")
    if (keepalived := Keepalived(haproxy.directory)).installed():
        await keepalived.stop()
        report("Released the floating IP")
    if haproxy.is_configured:
        await haproxy.stop(gracefully=False)
        report("Stopped the ingress")
    try:
        async with asyncio.timeout(_EXIT_WAIT_S):
            while exiting := list(filter(process.read_stat_alive, exiting)):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
    except TimeoutError as error:
        raise DefiniteError(f"processes {exiting} have not exited yet. Retry.") from error
    return allocs


def _remove_networks(
    settings: NetworkSettings, state_dir: Path, allocs: list[str], report: Report
) -> None:
    plugins, firewall = Plugins(settings.plugin_dirs), Firewall(settings.run_dir)
    variants = [name for name in VARIANTS if shutil.which(name, path=search_path(""))]
    # The agent leaves a directory for each variant that it fell back to; see Firewall.choose.
    used = [name for name in variants if os.path.isdir(os.path.join(settings.run_dir, name))]
    plugins.programs = firewall.choose(used[-1] if used else VARIANTS[0])
    networks = AllocNetworks(settings.run_dir, plugins, firewall, SystemClock())
    for alloc_id in allocs:
        if (record := networks.noted(alloc_id)) is not None:
            networks.remove(record)
            report(f"Removed the network of allocation {alloc_id[:8]}")
    if exists(state_dir / PERIMETER_FILE):
        with contextlib.closing(PerimeterKernel(state_dir, settings.run_dir)) as perimeter:
            perimeter.load(None)
        (state_dir / PERIMETER_FILE).unlink()
        report("Removed the rules for private ports")
    if kernel.remove(settings.run_dir, firewall, state_dir / STATE_DIR_NAME):
        PolicyKernel().remove()
        (state_dir / POLICY_FILE).unlink(missing_ok=True)
        report("Removed the cluster network's interfaces, routes and rules")
    bridge = settings.bridge
    if bridge in [name for _, name in socket.if_nameindex()]:
        if _run("ip", "-oneline", "link", "show", "master", bridge):
            report(f"Kept bridge {bridge} and its firewall rules: other interfaces still use it")
            return
        _run("ip", "link", "delete", "dev", bridge, "type", "bridge")
        report(f"Removed bridge {bridge}")
    if deleted := firewall.close_bridge(bridge):
        report(f"Removed firewall rules: {deleted}")
    shutil.rmtree(os.path.join(_LEASES, bridge), ignore_errors=True)
    # Other agents on this host keep their allocations' networks in the same directory.
    if set(os.listdir(settings.run_dir)) <= {"firewall.lock", *VARIANTS}:
        shutil.rmtree(settings.run_dir)
        with contextlib.suppress(OSError):
            os.rmdir(os.path.dirname(settings.run_dir))


def _unmount_below(directory: str, allocs: list[str], report: Report) -> None:
    count = len(MountTable().points_below(directory))
    try:
        # A plain unmount of a staged volume would propagate to the mounts inside the volume itself.
        for alloc_id in allocs:
            release_stages(Path(directory, alloc_id))
        for point in MountTable().points_below(directory):
            mounts.unmount(point)
    except OSError as error:
        raise DefiniteError(f"cannot unmount {error.filename}: {error.strerror}. Retry.") from error
    if remaining := MountTable().points_below(directory):
        raise DefiniteError(
            f"{len(remaining)} task mounts remain, such as {remaining[0]}. They may lead to volume data."
            " Unmount them or reboot, and run this command again."
        )
    if count:
        report(f"Unmounted task directories: {count}")


def _remove_cgroups(allocs: list[str]) -> None:
    """Remove the allocations' cgroups, and the shared ones if they are empty."""
    hierarchies = cgroups.detect()
    for alloc_id in allocs:
        cgroups.remove_empty(hierarchies, cgroups.DEFAULT_PARENT, alloc_id)
    for parent in cgroups.container_folders(hierarchies, cgroups.DEFAULT_PARENT):
        for cgroup in (f"{parent}/supervisors", parent):
            with contextlib.suppress(OSError):
                os.rmdir(cgroup)


def _run(program: str, *arguments: str) -> str:
    path = shutil.which(program, path=search_path("")) or program
    return programs.run([path, *arguments], _COMMAND_TIMEOUT_S, DefiniteError).stdout
