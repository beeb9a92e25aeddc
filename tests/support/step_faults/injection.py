"""Number a process's host operations, and fail the one that is armed.

The agent and its supervisors share this state through files in a case's directory, so it survives a kill:

    phase   the current phase: start, restart, restore or stop
    trace   one line per operation so far
    armed   the failure point and mode; removed when the fault fires

A failure point is a phase, an operation, its call site and an occurrence. This module uses only the standard library,
because supervisors run without site-packages.
"""

import errno
import functools
import inspect
import json
import os
import signal
import sys
from pathlib import Path

MODES = ("error", "timeout", "kill")
"""error: the operation fails. timeout: it takes effect, but reports a timeout. kill: it takes effect, and its process dies."""
_unlink = os.unlink


def os_error(mode):
    code = errno.EIO if mode == "error" else errno.ETIMEDOUT
    return OSError(code, "injected fault")


class Injector:
    def __init__(self, directory):
        # Some operations run in a thread that has no mounts, or that has dropped its privileges.
        self._directory = os.open(directory, os.O_PATH)
        os.chmod(directory, 0o777)
        with self._open("trace", "a") as trace:
            os.fchmod(trace.fileno(), 0o666)

    def _open(self, name, mode="r"):
        return open(name, mode, opener=functools.partial(os.open, dir_fd=self._directory))

    def wrap(self, owner, name, error=os_error, *, label=None, every=False):
        """label: names an operation from its arguments. every: each occurrence is a point, not only the first."""
        original = getattr(owner, name)

        def before(arguments):
            mode = self._due(label(*arguments) if label else name, every)
            if mode == "error":
                raise error(mode)
            return mode

        def after(mode):
            if mode == "kill":
                os.kill(os.getpid(), signal.SIGKILL)
            if mode == "timeout":
                raise error(mode)

        def call(*arguments, **options):
            mode = before(arguments)
            try:
                return original(*arguments, **options)
            finally:
                after(mode)

        async def async_call(*arguments, **options):
            mode = before(arguments)
            try:
                return await original(*arguments, **options)
            finally:
                after(mode)

        wrapper = async_call if inspect.iscoroutinefunction(original) else call
        setattr(owner, name, functools.wraps(original)(wrapper))

    def _due(self, operation, every):
        with self._open("phase") as file:
            phase, site = file.read(), _call_site()
        if not (phase and site):
            return None
        point = f"{phase}: {operation} in {site} #"
        with self._open("trace", "a+") as trace:
            trace.seek(0)
            count = trace.read().count(point) + 1
            if count > 1 and not every:
                return None
            trace.write(f"{point}{count}\n")
        try:
            with self._open("armed") as file:
                armed, mode = json.load(file)
            if armed != f"{point}{count}":
                return None
            _unlink("armed", dir_fd=self._directory)
        except FileNotFoundError:
            return None
        return mode


def _call_site():
    """Return the two innermost client functions on the stack; "" for imports and the runtime probe."""
    names, frame = [], sys._getframe()
    while frame:
        file = frame.f_code.co_filename
        if "importlib" in file or file.endswith("oci_runtime.py"):
            return ""
        if "/nomadpy/agent/" in file:
            names.append(f"{Path(file).stem}.{frame.f_code.co_name}")
        frame = frame.f_back
    return " < ".join(names[:2])


def run_fork_server(directory):
    """Start the fork server, with faults in the supervisors that it forks."""
    import socket

    from nomadpy.agent.drivers.supervisor import fork_server, process, tasks

    injector = Injector(directory)
    injector.wrap(process, "make_cgroups")
    injector.wrap(tasks.Task, "save")
    injector.wrap(tasks.Task, "_write_bundle")
    injector.wrap(process.Held, "release", label=lambda _: "run program")
    injector.wrap(os, "rmdir", label=lambda _: "supervisor rmdir")
    injector.wrap(os, "unlink", label=lambda _: "supervisor unlink")
    if os.fork():
        os._exit(0)
    fork_server.serve(socket.socket(fileno=int(sys.argv[1])))
