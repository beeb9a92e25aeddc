"""Runs nodes as forks of this process, so that the daemon is imported once instead of once per node."""

import gc
import os
import signal
import sys
import time
from pathlib import Path

from nomadpy.runtime import libc
from nomadpy.runtime.errors import NomadError

_POLL_S = 0.01


def import_daemon() -> None:
    """Import the daemon so that forks share it. Call this before the first fork and before starting any threads."""
    from nomadpy.daemon.process import import_roles

    import_roles(server=True, client=True)
    gc.collect()
    # Otherwise, each fork's first garbage collection would copy every page.
    gc.freeze()


def can_fork() -> bool:
    """Return whether this process has only one thread. A fork would inherit the locks that others hold."""
    return len(list(Path("/proc/self/task").iterdir())) == 1


class ForkedNode:
    """A forked node process that implements the subset of subprocess.Popen that clusters use."""

    def __init__(self, config: Path, log: Path) -> None:
        """Start `nomadpy agent -config CONFIG`. The child exits when this process does."""
        self.returncode: int | None = None
        self.pid = os.fork()
        if self.pid == 0:
            _become_node(config, log)

    def poll(self) -> int | None:
        """Return the exit code if the process has exited. It is negative if a signal killed the process."""
        if self.returncode is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid:
                self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit. Raises TimeoutError."""
        ends_s = None if timeout is None else time.monotonic() + timeout
        while (code := self.poll()) is None:
            if ends_s is not None and time.monotonic() > ends_s:
                raise TimeoutError(f"process {self.pid} is still running after {timeout:g} s")
            time.sleep(_POLL_S)
        return code

    def send_signal(self, number: int) -> None:
        """Send a signal unless the process has exited."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        """Send SIGTERM."""
        self.send_signal(signal.SIGTERM)


def _become_node(config: Path, log: Path) -> None:
    """Run the agent in the child process. Never returns."""
    code = 1
    try:
        libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGTERM)
        os.setsid()
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        devnull = os.open(os.devnull, os.O_RDONLY)
        for source, target in ((devnull, 0), (output, 1), (output, 2)):
            os.dup2(source, target)
        os.chdir(config.parent)
        from nomadpy.daemon.main import main

        try:
            code = main({"config": [str(config)]})
        except NomadError as error:
            sys.stderr.write(f"{error}\n")
    except BaseException as error:  # noqa: BLE001 - this process must not go on as its parent
        sys.stderr.write(f"{error!r}\n")
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)
