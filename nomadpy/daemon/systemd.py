"""Integrate with systemd: readiness, the watchdog, the tasks' limits, and a unit that stops tasks when the host shuts down.

Source: sd_notify(3) and systemd-run(1). Outside systemd, nothing here has an effect.
"""

import asyncio
import contextlib
import os
import re
import shlex
import socket
import sys
from collections.abc import MutableMapping
from pathlib import Path

from nomadpy.agent.drivers import shutdown
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.protection.share import Share, disable_huge_pages, limit_dirty_pages
from nomadpy.runtime import logs, programs
from nomadpy.runtime.errors import DefiniteError
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists

log = logs.get(__name__)

COMMAND_TIMEOUT_S = 60.0
_PINGS_PER_PERIOD = 4
_SYSTEM_SLICE = "system.slice"
_ACCOUNTING = ("MemoryAccounting", "TasksAccounting")
_SLICE = """[Unit]
Description=nomadpy tasks
# By default, systemd stops a slice's containers as soon as shutdown begins, before they are marked as interrupted.
DefaultDependencies=no
"""


class Notifier:
    """Sends state changes to the service manager that started this process."""

    def __init__(self, environ: MutableMapping[str, str]) -> None:
        """Removes systemd's variables from `environ`: runc waits for its container to notify if it inherits them."""
        address = environ.pop("NOTIFY_SOCKET", "")
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        period_us = environ.pop("WATCHDOG_USEC", "")
        is_ours = environ.pop("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._period_s = int(period_us) / 1e6 if is_ours and period_us.isdecimal() else 0.0

    @property
    def is_system_service(self) -> bool:
        """Whether the host's systemd started this process as a service, for any user."""
        return bool(self._address) and os.getppid() == 1 and os.path.isdir(cgroups.RUNTIME_UNITS)

    def send(self, state: str) -> None:
        """Send a state such as `READY=1`."""
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
                sock.settimeout(5.0)
                sock.sendto(state.encode(), self._address)
        except OSError as error:
            log.warning("cannot notify systemd", state=state, error=str(error))

    async def keep_alive(self) -> None:
        """Ping the watchdog until canceled. This runs on the event loop, so a hung loop gets the agent restarted."""
        while self._address and self._period_s:
            self.send("WATCHDOG=1")
            await asyncio.sleep(self._period_s / _PINGS_PER_PERIOD)


def own_service() -> str:
    """The system service whose main process this is; "" when there is none."""
    if os.geteuid() != 0 or os.getppid() != 1 or not os.path.isdir(cgroups.RUNTIME_UNITS):
        return ""
    own_cgroups = cgroups.detect().own
    unit = os.path.basename(own_cgroups.get("name=systemd") or own_cgroups.get("", ""))
    # A background agent that a service once started has the same parent and cgroup.
    is_main = os.environ.get("SYSTEMD_EXEC_PID", str(os.getpid())) == str(os.getpid())
    return unit if is_main and unit.endswith(".service") else ""


def queued_jobs() -> str:
    """Return the output of `systemctl list-jobs`, which shows why the agent is being stopped. Blocking."""
    try:
        return programs.run(("systemctl", "list-jobs", "--no-legend", "--full"), 10).stdout
    except OSError as error:
        log.warning("cannot tell whether the host is shutting down", error=str(error))
        return ""


def is_restarting(jobs: str, service: str) -> bool:
    """Whether the queued jobs start the service again after it stops."""
    return service in re.findall(r"(\S+)\s+restart\b", jobs)


def shutdown_kind(jobs: str) -> str:
    """Return "reboot" or "poweroff" if the queued jobs shut down the host, or else ""."""
    starting = set(re.findall(r"(\S+)\.target\s+start\b", jobs))
    if starting & {"reboot", "kexec", "soft-reboot"}:
        return "reboot"
    return "poweroff" if "shutdown" in starting else ""


def tasks_unit(service: str) -> str:
    """The name of the unit that stops the tasks of an agent's service."""
    return f"{service.removesuffix('.service').replace('@', '-')}-tasks.service"


def start_tasks_unit(service: str, alloc_dir: str) -> None:
    """Create the tasks' slice and the unit that stops them at shutdown, unless they exist. Blocking; logs a failure.

    The agent's own unit cannot do this: tasks must survive its restarts, and it may be stopped when the host shuts down.
    """
    unit = tasks_unit(service)
    stop = shlex.join([sys.executable, "-I", "-S", os.path.abspath(shutdown.__file__)])
    properties = (
        "Type=oneshot",
        "RemainAfterExit=yes",
        f"ExecStop={stop}",
        # Each task's kill_timeout is the real limit.
        "TimeoutStopSec=15min",
        f"WorkingDirectory={os.path.abspath(alloc_dir)}",
        "SyslogIdentifier=nomadpy",
        # Units stop in reverse order: the agent, its tasks, and then what the tasks use.
        f"Before={service}",
        "After=docker.service containerd.service network-online.target remote-fs.target",
        # Otherwise systemd disables the slice's controllers when its last container exits.
        f"Slice={cgroups.DEFAULT_PARENT}",
        "Delegate=yes",
    )
    try:
        if not exists(_slice_file()):
            _slice_file().write_text(_SLICE, encoding="ascii")
            _run("systemctl", "daemon-reload")
        if _run("systemctl", "show", "--property=LoadState", "--value", unit) == "loaded":
            return
        _run(
            *("systemd-run", "--no-block", "--collect", f"--unit={unit}"),
            "--description=nomadpy tasks",
            *(f"--property={setting}" for setting in properties),
            "true",
        )
    except OSError as error:
        log.warning("tasks will not stop gracefully at shutdown", unit=unit, error=str(error))


def limit_tasks(share: Share | None) -> None:
    """Have systemd enforce a share, or none. Blocking; logs a failure.

    These are runtime drop-ins that sort first, so each version brings its own, and the operator's drop-ins override them.
    """
    # On cgroup v1, systemd can move containers out of their cgroups when it reconfigures a slice.
    if own_service() and cgroups.detect().version == "2":
        try:
            _write_limits(share)
        except OSError as error:
            log.warning("cannot set the limits of the tasks' slice", error=str(error))
        try:
            if share and disable_huge_pages():
                log.info("turned off transparent huge pages to save memory")
            if share and limit_dirty_pages():
                log.info("lowered vm.dirty_ratio so that a busy writer delays others less")
        except OSError as error:
            log.warning("cannot tune the kernel for a small host", error=str(error))


def _write_limits(share: Share | None) -> None:
    texts = {
        cgroups.DEFAULT_PARENT: share and f"MemoryMax={share.ceiling_mb}M\nTasksMax=75%",
        # This keeps the code of the agent, Docker and SSH in memory while a task fills the page cache.
        _SYSTEM_SLICE: share and f"MemoryLow={share.total_mb - share.ceiling_mb}M",
    }
    has_changed = False
    for unit, settings in texts.items():
        file = Path(cgroups.RUNTIME_UNITS, f"{unit}.d", "00-nomadpy.conf")
        text = f"[Slice]\n{settings}\n" if settings else ""
        if text == (file.read_text(encoding="ascii") if exists(file) else ""):
            continue
        has_changed = True
        if text:
            file.parent.mkdir(exist_ok=True)
            replace_file(file, text.encode(), 0o644)
        else:
            file.unlink()
    if has_changed:
        _run("systemctl", "daemon-reload")
        # A reload does not apply limits to a running slice. Setting any of its properties does, and these are defaults.
        accounting = [f"{name}=yes" for name in _ACCOUNTING]
        for unit in texts:
            _run("systemctl", "set-property", "--runtime", unit, *accounting)


def stop_tasks_units(alloc_dir: str) -> None:
    """Remove the units that `start_tasks_unit` created for this directory. Blocking. Raises DefiniteError."""
    if not os.path.isdir(cgroups.RUNTIME_UNITS):
        return
    try:
        listed = _run("systemctl", "list-units", "--plain", "--no-legend", "*-tasks.service")
        for unit in (line.split()[0] for line in listed.splitlines()):
            directory = _run("systemctl", "show", "--property=WorkingDirectory", "--value", unit)
            if directory == os.path.abspath(alloc_dir):
                _run("systemctl", "stop", unit)
        users = _run(
            "systemctl", "show", "--property=RequiredBy", "--value", cgroups.DEFAULT_PARENT
        )
        if not users and exists(_slice_file()):
            _run("systemctl", "stop", cgroups.DEFAULT_PARENT)
            _slice_file().unlink()
            _remove_drop_ins()
    except OSError as error:
        raise DefiniteError(
            f"failed to stop the systemd unit nomadpy-tasks.service: {error}"
        ) from error


def _remove_drop_ins() -> None:
    """Remove the limits, and the files that `systemctl set-property` wrote to apply them. Other drop-ins are kept."""
    _write_limits(None)
    for unit in (cgroups.DEFAULT_PARENT, _SYSTEM_SLICE):
        properties = Path(f"{cgroups.RUNTIME_UNITS}.control", f"{unit}.d")
        for name in _ACCOUNTING:
            (properties / f"50-{name}.conf").unlink(missing_ok=True)
        for directory in (properties, Path(cgroups.RUNTIME_UNITS, f"{unit}.d")):
            with contextlib.suppress(OSError):
                directory.rmdir()
    _run("systemctl", "daemon-reload")


def _slice_file() -> Path:
    return Path(cgroups.RUNTIME_UNITS, cgroups.DEFAULT_PARENT)


def _run(*words: str) -> str:
    return programs.run(words, COMMAND_TIMEOUT_S).stdout.strip()
