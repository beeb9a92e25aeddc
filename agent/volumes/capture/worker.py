"""The worker's side of its connection to the agent: JSON lines on standard input and output.

Scans and copies run in a process of their own, so that they cannot stall the agent and can be stopped at any time.
"""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Literal

import msgspec

from nomadpy.agent.volumes.capture import freezer
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.runtime import libc
from nomadpy.runtime.clock import SystemClock

_INTERRUPTED = "a task started, stopped or resumed during the pause; try again"


class Report(msgspec.Struct, frozen=True):
    """A message to the agent. It answers "pause" with Writers, and later with whether they stayed the same."""

    kind: Literal["pause", "resumed", "result", "error"]
    value: Any = None


class Writers(msgspec.Struct, frozen=True):
    """What to freeze (see freezer.Settings), or the `obstacle` that prevents it."""

    controls: list[str] = []
    leases: list[str] = []
    own_cgroups: list[str] = []
    obstacle: str = ""


def serve[T](work: Callable[[T], None], kind: type[T]) -> None:
    """Run a worker's main function on the agent's request."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGTERM)
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    try:
        work(read(kind))
    except (CopyError, OSError, msgspec.DecodeError) as cause:
        error = CopyError.of(cause)
        with contextlib.suppress(BrokenPipeError):
            report(Report("error", (str(error), error.problem)))
    finally:
        # An exception during the interpreter's shutdown would print a traceback.
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        signal.signal(signal.SIGTERM, signal.SIG_IGN)


def read[T](kind: type[T]) -> T:
    """Read a message without buffering, because the freezer watches the same pipe."""
    with open(0, "rb", buffering=0, closefd=False) as pipe:
        return msgspec.json.decode(pipe.readline(), type=kind)


def report(message: Report) -> None:
    """Send the agent a message."""
    sys.stdout.buffer.write(msgspec.json.encode(message) + b"\n")
    sys.stdout.buffer.flush()


class Pauser:
    """Pauses the writers that the agent names. `longest_s` is the longest pause so far."""

    def __init__(self, directory: Path, limit_s: float) -> None:
        self.longest_s = 0.0
        self._directory = directory
        self._limit_s = limit_s

    @contextlib.contextmanager
    def pause(self) -> Iterator[Callable[[], None]]:
        """See snapshot.Pause."""
        report(Report("pause"))
        writers = read(Writers)
        if writers.obstacle:
            raise CopyError(writers.obstacle)
        try:
            with self._frozen(writers):
                clock = SystemClock()
                deadline_s = clock.monotonic() + self._limit_s

                def check() -> None:
                    if clock.monotonic() > deadline_s:
                        raise self._expired()

                yield check
        finally:
            report(Report("resumed"))
            is_undisturbed = read(bool)
        if not is_undisturbed:
            raise CopyError(_INTERRUPTED)

    @contextlib.contextmanager
    def _frozen(self, writers: Writers) -> Iterator[None]:
        process = self._start_freezer(writers)
        assert process.stdout is not None
        output, failure = b"", None
        try:
            if (output := process.stdout.readline()) == b"frozen\n":
                yield
        except CopyError as error:
            # An early thaw is the better explanation.
            failure = error
        finally:
            output += process.communicate()[0]
            freezer.thaw(self._directory)
        last_line = output.decode(errors="replace").strip().rpartition("\n")[2]
        if process.returncode:
            raise CopyError(f"the freezer exited with status {process.returncode}: {last_line}")
        outcome, seconds = last_line.split()
        self.longest_s = max(self.longest_s, float(seconds))
        if outcome != "complete":
            raise self._expired() if outcome == "expired" else CopyError(_INTERRUPTED)
        if failure is not None:
            raise failure

    def _start_freezer(self, writers: Writers) -> subprocess.Popen[bytes]:
        settings = freezer.Settings(
            controls=writers.controls,
            leases=writers.leases,
            own_cgroups=writers.own_cgroups,
            directory=str(self._directory),
            limit_s=self._limit_s,
            agent_fd=os.dup(0),
        )
        try:
            return subprocess.Popen(
                [sys.executable, "-I", "-S", freezer.__file__, msgspec.json.encode(settings)],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                pass_fds=[settings.agent_fd],
                start_new_session=True,
            )
        finally:
            os.close(settings.agent_fd)

    def _expired(self) -> CopyError:
        return CopyError(
            f"the changed files could not be copied within a pause of {self._limit_s:.2g}s", "pause"
        )
