"""A task in the supervisor: its process, its log pipes, and its record on disk.

The record is written before the program starts and again when it exits, so a reader always finds either the exit
status or the process to look for.
"""

import json
import os
import time

from nomadpy.agent.drivers.supervisor import process, time_index
from nomadpy.agent.drivers.supervisor.rotation import RotatingLog

# mypy knows the name; importing typing itself would cost half a megabyte in every supervisor.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

READ_SIZE = 65536
# Files that the runtime writes in a bundle.
PID_FILE = "pid"
RUNTIME_LOG = "runtime.log"
DRAIN_S = 1.0


class Stream:
    """The read end of a task's stdout or stderr pipe, and its log."""

    def __init__(self, fd: int, log: RotatingLog) -> None:
        self.fd = fd
        self.log = log

    def pump(self) -> bool:
        """Copy up to one buffer of output to the log. Returns False at EOF."""
        try:
            data = os.read(self.fd, READ_SIZE)
        except BlockingIOError:
            return True
        if data:
            self.log.write(data, time.time_ns())  # noqa: TID251 - its own process, no Clock
        return bool(data)

    def close(self) -> None:
        os.close(self.fd)
        self.log.close()


class Task:
    """A task, from its start until it is removed. `exit` is None while it is running or its output is draining.

    bundle: the OCI bundle directory, which receives the request's `config`; "" for a plain process. For a
    container, the program is a runtime (`launcher`) that creates the container, writes its init PID to PID_FILE and
    exits, which makes the supervisor the container's parent.
    """

    def __init__(self, key: str, request: dict[str, Any]) -> None:
        self.key = key
        self.cgroups: list[str] = request["cgroups"]
        self.bundle: str = request.get("bundle", "")
        self._config: dict[str, Any] | None = request.get("config")
        self.launcher: process.Identity | None = None
        self.mark = "" if self.cgroups else request["mark"]
        self.spec = _spec(request, self.mark)
        if self.bundle:
            # The runtime creates the cgroups and must stay outside them.
            self.spec.cgroups = []
        self.streams: list[Stream] = []
        self.identity = process.Identity(0, 0)
        self.status: int | None = None
        self.exit: dict[str, Any] | None = None
        self.interrupted = False
        self.drain_until = 0.0
        self._started_ns = 0
        self._logs = request.get("logs")
        self._oom_before = 0

    def start(self) -> None:
        """Start the process. Raises process.StartError or OSError, leaving nothing behind."""
        readers: list[int] = []
        writers: list[int] = []
        null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        try:
            process.make_cgroups(self.spec.cgroups)
            if self.bundle:
                self._write_bundle()
            self._oom_before = process.oom_kills(self.spec.cgroups)
            for _ in range(2 if self._logs else 0):
                reader, writer = os.pipe()
                os.set_blocking(reader, False)
                readers.append(reader)
                writers.append(writer)
            out, err = writers or (null, null)
            held = process.fork(self.spec, (null, out, err))
            self.identity = process.Identity(held.pid, held.start_ticks)
            self.launcher = self.identity if self.bundle else None
            self._started_ns = time.time_ns()  # noqa: TID251 - its own process, no Clock
            try:
                self.save()
            except OSError:
                held.abandon()
                raise
            held.release()
        except BaseException:
            for fd in readers:
                os.close(fd)
            if self.identity.lives():
                self.kill()
            self.forget()
            raise
        finally:
            for fd in (*writers, null):
                os.close(fd)
        if self._logs:
            self.streams = [
                Stream(reader, _log(self._logs, name))
                for reader, name in zip(readers, ("stdout", "stderr"), strict=True)
            ]

    def _write_bundle(self) -> None:
        """Only root may read the bundle, because it contains the environment."""
        process.remove_tree(self.bundle)
        os.makedirs(self.bundle, mode=0o700)
        with open(f"{self.bundle}/config.json", "w", encoding="utf-8") as file:
            json.dump(self._config, file)
        self._config = None

    def launched(self, status: int) -> str:
        """Adopt the container after its runtime exits. Returns an error message, or "" on success.

        Raises OSError if the record cannot be saved; the container is still running in that case.
        """
        self.launcher = None
        try:
            with open(f"{self.bundle}/{PID_FILE}", encoding="ascii") as file:
                pid = 0 if status else int(file.read())
        except OSError, ValueError:
            pid = 0
        if not pid:
            reason = _last_error(f"{self.bundle}/{RUNTIME_LOG}")
            return reason or f"the container runtime exited with status {status}"
        facts = process.read_stat(pid)
        self.identity = process.Identity(pid, facts.start_ticks if facts else 0)
        self.save()
        return ""

    def abandon(self) -> None:
        """Clean up after a runtime that failed to create the container."""
        self.kill()
        for stream in self.streams:
            stream.close()
        self.forget()

    def ended(self, status: int) -> None:
        """After the main process is reaped, kill its remaining descendants so that its pipes close."""
        self.status = status
        process.kill_family(self.identity, self.mark, self.cgroups, strayed=True)
        self.drain_until = time.monotonic() + DRAIN_S  # noqa: TID251 - its own process, no Clock

    def finish(self) -> None:
        """Record the exit status, once all output has been read or the wait has timed out."""
        assert self.status is not None
        for stream in self.streams:
            stream.close()
        stdout_is_cut = bool(self.streams) and self.streams[0].log.has_pending
        self.streams = []
        killed = os.WTERMSIG(self.status) if os.WIFSIGNALED(self.status) else 0
        oom = process.oom_kills(self.cgroups) > self._oom_before
        self.exit = {
            # The convention used by shells and the API.
            "exit_code": 128 + killed if killed else os.WEXITSTATUS(self.status),
            "signal": killed,
            "oom_killed": bool(killed and oom),
            "child_oom_killed": oom and not killed,
            "interrupted": self.interrupted,
            "stdout_is_cut": stdout_is_cut,
            "ended_ns": time.time_ns(),  # noqa: TID251 - its own process, no Clock
        }
        if self.bundle:
            self.exit.update(process.limit_facts(self.cgroups))
        self._clean()
        self.save()

    def members(self) -> list[int]:
        """Return the task's live PIDs."""
        return process.members_of(self.identity, self.mark, self.cgroups)

    def kill(self) -> None:
        """SIGKILL all of the task's processes."""
        process.kill_family(self.identity, self.mark, self.cgroups, strayed=True)

    def save(self) -> None:
        """Atomically write and sync the record. Raises OSError."""
        record = {
            "key": self.key,
            "pid": self.identity.pid,
            "start_ticks": self.identity.start_ticks,
            "boot_id": process.boot_id(),
            "mark": self.mark,
            "cgroups": self.cgroups,
            "bundle": self.bundle,
            "started_ns": self._started_ns,
            "exit": self.exit,
        }
        name = record_name(self.key)
        with open(f"{name}.new", "w", encoding="utf-8") as file:
            json.dump(record, file)
            file.flush()
            os.fsync(file.fileno())
        os.rename(f"{name}.new", name)

    def forget(self) -> None:
        """Remove its record."""
        self._clean()
        process.unlink_if_there(record_name(self.key))

    def _clean(self) -> None:
        process.remove_cgroups(self.cgroups)
        if self.bundle:
            process.remove_tree(self.bundle)


def exec_in(task: Task, request: dict[str, Any], fds: list[int]) -> process.Identity:
    """Run a command in the task's context, on the given descriptors. Raises process.StartError, OSError."""
    spec = process.Spec(
        argv=request["argv"],
        path=request["path"],
        env={**request["env"], **task.spec.env},
        cwd=task.spec.cwd,
        uid=task.spec.uid,
        gid=task.spec.gid,
        groups=task.spec.groups,
        cgroups=task.spec.cgroups,
        join=task.spec.join,
        oom_score_adj=task.spec.oom_score_adj,
        mark=task.mark,
        network=task.spec.network,
    )
    stdin, stdout, stderr = fds if len(fds) == 3 else fds * 3
    held = process.fork(spec, (stdin, stdout, stderr), tty=bool(request.get("tty")))
    held.release()
    return process.Identity(held.pid, held.start_ticks)


def _last_error(path: str) -> str:
    """Return the last message in a runtime's JSON log, or ""."""
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            lines = [json.loads(line) for line in file if line.startswith("{")]
    except OSError, ValueError:
        return ""
    messages = [
        str(line.get("msg", "")) for line in lines if line.get("level") in ("error", "fatal")
    ]
    return messages[-1] if messages else ""


def record_name(key: str) -> str:
    """Return the file name of a task's record in the supervisor's directory."""
    return f"{key}.json"


def key_of(name: str) -> str | None:
    """Return the task key for a record's file name, or None for other files."""
    return name.removesuffix(".json") if name.endswith(".json") else None


def _spec(request: dict[str, Any], mark: str) -> process.Spec:
    names = "argv path env cwd uid gid groups cgroups join oom_score_adj".split()
    # Earlier agent versions do not send a network.
    joined = request.get("network")
    network = process.Network(**joined) if joined else None
    return process.Spec(mark=mark, network=network, **{name: request[name] for name in names})


def _log(logs: dict[str, Any], name: str) -> RotatingLog:
    return RotatingLog(
        f"{logs['prefix']}.{name}",
        max_files=logs["max_files"],
        max_bytes=logs["max_bytes"],
        # The working directory is the allocation's state directory.
        times_dir=time_index.DIRECTORY,
    )
