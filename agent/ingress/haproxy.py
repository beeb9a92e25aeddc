"""Find, start, reload and stop HAProxy. It outlives the agent, which finds it again through its statistics socket."""

import asyncio
import contextlib
import os
import pwd
import re
import resource
import shutil
import signal
import subprocess
from pathlib import Path
from typing import NamedTuple

import psutil

from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.ingress import log_rotation
from nomadpy.agent.ingress.backends import FILES
from nomadpy.agent.ingress.configuration import Configuration, Host, Place
from nomadpy.agent.ingress.runtime_api import HaproxyError, RuntimeApi, Worker
from nomadpy.agent.ingress.single_delivery import POOL_NAMES_SINCE
from nomadpy.agent.ingress.workers import Workers
from nomadpy.agent.protection.share import host_memory_mb
from nomadpy.runtime import programs
from nomadpy.runtime.files.atomic_file import ensure_file, replace_file, sync_path
from nomadpy.runtime.files.presence import exists

OLDEST = (2, 6)
"""The first version that adds servers without a reload."""
MAX_CONNECTIONS = 50_000
_CONNECTIONS_PER_MB = 3
"""A TLS connection takes about 45 KiB, so they use at most 13% of the host's memory."""
_TRIMMED_PEAKS = range(200, 12_000)
"""Fewer connections leave little behind. Trimming the heap of many more can stall a worker until its watchdog kills it."""
START_S, STOP_S = 30.0, 5.0
RESIGNAL_S = 2.0
"""When to repeat a reload request that an idle master has not acted on."""
CONFIG, ACCESS_LOG, OUTPUT, SOCKETS = "haproxy.cfg", "access.log", "haproxy.log", "sockets"
MAX_LOG_BYTES = 20 * 1024 * 1024
KEPT_LOGS = 4
_SYSTEM_PATH = "/usr/local/sbin:/usr/sbin:/sbin"
_NOBODY = 65534
_POLL_S, _MAX_POLL_S = 0.02, 0.25
_LOAD_FAILED = re.compile("Loading failure|Failed to load worker")


class Program(NamedTuple):
    """An installed HAProxy."""

    path: str
    version: str
    host: Host


def find_program(path: str) -> Program | None:
    """Return the program at `path`, or search for it if that is empty. Blocking. Raises HaproxyError if it is unusable."""
    path = (
        path
        or shutil.which("haproxy", path=f"{os.getenv('PATH', os.defpath)}:{_SYSTEM_PATH}")
        or ""
    )
    if not path:
        return None
    build = _run([path, "-vv"], Path("/"))
    version_match = re.search(r"version ((\d+)\.(\d+)[\d.]*)", build)
    version = (int(version_match[2]), int(version_match[3])) if version_match else (0, 0)
    if version_match is None or version < OLDEST:
        raise HaproxyError(f"{path} is not HAProxy 2.6 or later; upgrade it")
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    most, affordable = min(MAX_CONNECTIONS, files // 3), host_memory_mb() * _CONNECTIONS_PER_MB
    # A connection counts twice if it passes through two frontends.
    per_address = affordable // 3 if affordable < most else 0
    host = Host(
        user=_worker_user(),
        max_connections=min(most, affordable),
        supports_middleware="+LUA" in build and "+PCRE" in build,
        max_per_address=per_address,
        supports_pool_names=version >= POOL_NAMES_SINCE,
        hides_cut_responses=version < (3, 0),
        blames_client_for_timeouts=version in ((3, 0), (3, 1)),
    )
    return Program(os.path.abspath(path), version_match[1], host)


class Haproxy:
    """The HAProxy that serves `directory`. Methods raise HaproxyError or OSError."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.api = RuntimeApi(directory)
        self.exits = 0
        """How often its controller has found that it exited unexpectedly."""
        self.workers = Workers(self.api)
        self._child: subprocess.Popen[bytes] | None = None
        self._written: set[str] = set()
        """The files of the last successful installation. Their names are digests, so they need no comparison."""

    @property
    def is_configured(self) -> bool:
        """Whether it should be running."""
        return exists(self.directory / CONFIG)

    def bound(self) -> set[Place]:
        """Return the addresses and ports in the installed configuration. Blocking."""
        text = (self.directory / CONFIG).read_text() if self.is_configured else ""
        return {
            (address, int(port)) for address, port in re.findall(r"bind ipv.@(\S+):(\d+)", text)
        }

    def create_directories(self) -> None:
        """Workers reach the sockets only because they are chrooted there."""
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        (self.directory / FILES).mkdir(mode=0o700, exist_ok=True)
        (self.directory / SOCKETS).mkdir(exist_ok=True)
        (self.directory / SOCKETS).chmod(0o711)

    def install(self, program: Program, config: Configuration, *, check: bool) -> None:
        """Replace the configuration on disk, unless HAProxy rejects it. Blocking."""
        self.create_directories()
        files, candidate = self.directory / FILES, self.directory / f"{CONFIG}.new"
        present = set(os.listdir(files))
        written, self._written = self._written & present, set()
        for name in sorted(config.files.keys() - written):
            ensure_file(files / name, config.files[name].encode(), 0o600)
        replace_file(candidate, config.text.encode(), 0o600)
        if check:
            _run([program.path, "-c", "-f", f"../{candidate.name}"], self.directory / SOCKETS)
        candidate.replace(self.directory / CONFIG)
        # After a reboot, HAProxy starts with this configuration before any server is reachable.
        sync_path(self.directory)
        for name in sorted(present - config.files.keys()):
            (files / name).unlink()
        self._written = set(config.files)

    async def start(self, program: Program) -> None:
        """Start HAProxy with the installed configuration."""
        child = self._child = await asyncio.to_thread(self._spawn, program)
        try:
            await self._until_replaced(None)
        except HaproxyError:
            child.kill()
            raise

    async def reload(self, worker: Worker) -> None:
        """Start a new worker, which takes over the listeners. The old one finishes its requests."""
        await self.workers.keep_current()
        (self.directory / OUTPUT).write_bytes(b"")
        await self._until_replaced(worker)

    async def close(self) -> None:
        """Close the listeners. The worker finishes its requests, and the configuration stays for the next start."""
        await self.workers.keep_current()
        await self._until_closed(signal.SIGUSR1)

    async def stop(self, *, gracefully: bool) -> None:
        """Close the listeners, and delete the configuration and the keys."""
        await (self.close() if gracefully else self._until_closed(signal.SIGTERM))
        (self.directory / CONFIG).unlink(missing_ok=True)
        shutil.rmtree(self.directory / FILES, ignore_errors=True)

    def release_memory(self, worker: Worker) -> None:
        """After a surge of connections, have the worker return their memory. Unlike a reload, this keeps its rate limits."""
        api, peak = self.api, self.api.peak_connections
        if api.connections > peak // 4:
            return
        api.peak_connections = api.connections
        if peak in _TRIMMED_PEAKS:
            # The signal also prints the worker's memory pools.
            (self.directory / OUTPUT).write_bytes(b"")
            with contextlib.suppress(ProcessLookupError):
                os.kill(worker.pid, signal.SIGQUIT)

    def reap(self) -> None:
        """Collect the exit status of a master that this agent started."""
        if self._child is not None and self._child.poll() is not None:
            self._child = None

    def last_alerts(self) -> str:
        """Return HAProxy's alerts since its last start or reload, such as a worker's exit code."""
        return _alerts(self._output())

    @property
    def is_log_full(self) -> bool:
        """Whether the access log needs to be rotated."""
        try:
            size = os.stat(os.path.join(self.directory, ACCESS_LOG)).st_size
        except FileNotFoundError:
            return False
        if size < MAX_LOG_BYTES:
            return False
        return size - log_rotation.text_start(self.directory / ACCESS_LOG) >= MAX_LOG_BYTES

    def rotate_log(self, worker: Worker | None = None) -> None:
        """Rotate the access log if it is full. Blocking."""
        if not self.is_log_full:
            return
        # The master shares the workers' output, and runs as the agent's user.
        master_pid = None
        with contextlib.suppress(psutil.Error):
            master_pid = psutil.Process(worker.pid).ppid() if worker else None
        log_rotation.rotate(self.directory / ACCESS_LOG, KEPT_LOGS, master_pid)

    def _spawn(self, program: Program) -> subprocess.Popen[bytes]:
        (self.directory / OUTPUT).write_bytes(b"")
        with (
            (self.directory / ACCESS_LOG).open("ab") as access_log,
            (self.directory / OUTPUT).open("ab") as output,
        ):
            return subprocess.Popen(
                [program.path, "-W", "-f", f"../{CONFIG}"],
                stdin=subprocess.DEVNULL,
                stdout=access_log,
                stderr=output,
                env={"PATH": os.defpath},
                cwd=self.directory / SOCKETS,
                start_new_session=True,
            )

    async def _until_replaced(self, old: Worker | None) -> None:
        """Wait for a new worker. With an `old` one, request it first."""
        now = asyncio.get_running_loop().time
        started_s = signal_s = now()
        while now() < started_s + START_S:
            with contextlib.suppress(HaproxyError):
                worker = await self.api.worker()
                if worker is not None and worker != old:
                    await asyncio.to_thread(_leave_service, worker)
                    return
            exited = old is None and self._child is not None and self._child.poll() is not None
            if exited or _LOAD_FAILED.search(self._output()):
                break
            if old is not None and now() >= signal_s and _signal_master(old, signal.SIGUSR2):
                signal_s = now() + RESIGNAL_S
            await asyncio.sleep(min(_POLL_S + (now() - started_s) / 4, _MAX_POLL_S))
        raise HaproxyError(f"HAProxy failed to load its configuration: {self.last_alerts()}")

    async def _until_closed(self, number: signal.Signals) -> None:
        now = asyncio.get_running_loop().time
        deadline_s = now() + STOP_S
        while now() < deadline_s:
            # A worker that is exiting drops the connection.
            with contextlib.suppress(HaproxyError):
                if (worker := await self.api.worker()) is None:
                    return
                _signal_master(worker, number)
            await asyncio.sleep(_POLL_S)
        raise HaproxyError(f"HAProxy did not stop within {STOP_S:g}s")

    def _output(self) -> str:
        return (self.directory / OUTPUT).read_text(errors="replace")


def _signal_master(worker: Worker, number: signal.Signals) -> bool:
    """Return whether the signal was sent. A master that is still loading would ignore it."""
    try:
        master = psutil.Process(worker.pid).parent()
        if master is None or f"../{CONFIG}" not in master.cmdline():
            raise HaproxyError(f"HAProxy's worker {worker.pid} has no master process; stop it")
        if master.status() != psutil.STATUS_SLEEPING:
            return False
        master.send_signal(number)
    except psutil.NoSuchProcess:
        return False
    except psutil.Error as error:
        raise HaproxyError(f"failed to signal HAProxy: {error}") from error
    return True


def _leave_service(worker: Worker) -> None:
    """Like tasks, HAProxy outlives the agent's systemd service."""
    with contextlib.suppress(psutil.Error):
        pids = [psutil.Process(worker.pid).ppid(), worker.pid]
        cgroups.leave_service(cgroups.detect(), cgroups.DEFAULT_PARENT, pids)


def _worker_user() -> tuple[int, int] | None:
    if os.geteuid() != 0:
        return None
    try:
        entry = pwd.getpwnam("haproxy")
    except KeyError:
        return _NOBODY, _NOBODY
    return entry.pw_uid, entry.pw_gid


def _run(command: list[str], directory: Path) -> str:
    done = programs.run(command, START_S, HaproxyError, check=False, cwd=directory)
    if done.returncode:
        raise HaproxyError(f"haproxy {command[1]} failed: {_alerts(done.stderr + done.stdout)}")
    return done.stdout


def _alerts(output: str) -> str:
    alerts = [line.partition(" : ")[2] for line in output.splitlines() if "[ALERT]" in line]
    return "; ".join(alerts)[:500] or output.strip()[-500:] or "no output"
