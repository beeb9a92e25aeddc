"""Run a page's commands as its reader would: in one shell and one directory, waiting where a person would wait.

The shell has its own network and PID namespaces, so the default ports are free and nothing outlives the page. Where namespaces
are not permitted, it runs directly on the host. To see a page's transcript: `python tests/docs/doc_shell.py PAGE`.
"""

import contextlib
import functools
import os
import re
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from nomadpy.demo.leftovers import processes_of, remove_folder
from tests.support.docs import doc_output
from tests.support.docs.doc_blocks import ROOT
from tests.support.docs.doc_steps import Step, steps_of

COMMAND_TIMEOUT_S = 300.0
TIMEOUT_S = 120.0
"""How long a reader repeats a read-only command until it shows what the page promises."""

_NAMESPACES = ("unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
FUNCTIONS = Path(__file__).with_name("functions.sh")

_AGENT = re.compile(r"nomadpy agent [^\n&]*")
_WEB_SERVER = re.compile(r"python3 -m http\.server (\d+)[^\n&]*")
_FOLLOWS = re.compile(r"nomadpy (event stream|monitor)\b[^\n|]*|curl -sN [^\n]*")
_READ_ONLY = re.compile(
    r"(?:\w+=\S* )*(?:curl|cat|ls|grep|nomadpy (?:[\w-]+ ){0,3}"
    r"(?:status|list|info|logs|fs|get|history|members|allocs|checks|graph|explain|ps|metrics|traffic|requests"
    r"|scaling-events|scaling|self|bootstrap|exec)|nomadpy server join)(?: |$)"
)


class StepError(Exception):
    """A command did not do what the page says."""


class Shell:
    """A Bash process that runs one command at a time."""

    def __init__(self, process: subprocess.Popen[bytes], scratch: Path) -> None:
        self._process = process
        self._scratch = scratch
        self._count = 0
        self._values: dict[str, str] = {}
        self.transcript: list[str] = []

    def execute(self, command: str) -> tuple[int, str]:
        """Return the exit code and output. The first failure within a command ends it."""
        self._count += 1
        script, output = (self._scratch / f"{self._count}.{kind}" for kind in ("sh", "out"))
        script.write_text(f"trap 'code=$?; trap - ERR; return $code' ERR\n{command}\n")
        # The output goes to a file, because a daemon that keeps running would hold a pipe open.
        line = f"set -E; . {script} < /dev/null > {output} 2>&1; echo $?; trap - ERR\n"
        self._process.stdin.write(line.encode())
        finished = select.select([self._process.stdout], [], [], COMMAND_TIMEOUT_S)[0]
        status = self._process.stdout.readline() if finished else b""
        text = output.read_text(errors="replace")
        if not status:
            self.transcript.append(f"$ {command}\n{text}")
            raise StepError("the command timed out or exited the shell")
        return int(status), text

    def take(self, step: Step) -> None:
        command = doc_output.with_real_values(step.command, self._values)
        repeatable = "\n" not in command.replace("\\\n", "") and _READ_ONLY.match(command)
        deadline = time.monotonic() + (TIMEOUT_S if repeatable else 0)
        follow_s = 3
        while True:
            status, output = self.execute(_as_run(command, step.keeps_running, follow_s))
            missing, values = doc_output.match(step.expected_output, output)
            if status == step.exit_code and not missing:
                break
            if _FOLLOWS.fullmatch(command) and follow_s < 30:
                follow_s *= 3
            elif time.monotonic() >= deadline:
                break
            time.sleep(0.5)
        self._values |= values
        self.transcript.append(f"### {step.place}\n$ {command}\n{output}")
        if status != step.exit_code:
            raise StepError(f"{step.place}: exit code {status}, expected {step.exit_code}")
        if missing:
            raise StepError(f"{step.place}: the output lacks these lines:\n" + "\n".join(missing))


def _as_run(command: str, keeps_running: bool, follow_s: int) -> str:
    """Add what a person does by hand: open another terminal for a daemon, or press Ctrl-C."""
    if _AGENT.fullmatch(command):
        return f"in_background {command}\nawait_cluster"
    if server := _WEB_SERVER.fullmatch(command):
        return f"in_background {command}\nawait_port {server[1]}"
    if keeps_running:
        return f"in_background {command}"
    if _FOLLOWS.fullmatch(command):
        return f"timeout {follow_s} {command} || test $? = 124"
    return command


@contextlib.contextmanager
def shell_in(directory: Path) -> Iterator[Shell]:
    """Start a shell in `directory`, which gets links to the directories of a checkout."""
    for name in ("docs", "config", "nomadpy", "agent"):
        (directory / name).symlink_to(ROOT / name)
    (directory / ".venv").symlink_to(Path(sys.prefix))
    # Dev agents are killed with the shell and leave their data behind. The path is short, for Unix sockets.
    temporary = Path(tempfile.mkdtemp(prefix="doc-"))
    temporary.chmod(0o1777)
    with subprocess.Popen(
        [*namespaces(), "bash"],
        cwd=directory,
        env={
            **_environment(),
            "TMPDIR": str(temporary),
            "NOMADPY_CONFIG_DIR": str(temporary / "cli"),
        },
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
        start_new_session=True,
    ) as process:
        try:
            shell = Shell(process, temporary)
            shell.take(Step(FUNCTIONS.name, f". {FUNCTIONS}"))
            yield shell
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            for leftover in processes_of(directory):
                _kill(leftover)
            remove_folder(temporary)


def run(steps: list[Step], directory: Path) -> tuple[str, str]:
    """Run the steps until one fails. Return the failure, or "", and the transcript."""
    with shell_in(directory) as shell:
        try:
            for step in steps:
                shell.take(step)
        except StepError as error:
            return str(error), "".join(shell.transcript)
        return "", "".join(shell.transcript)


def _kill(pid: int) -> None:
    """Kill a child process that may already have exited."""
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return


def _environment() -> dict[str, str]:
    # This runs in a thread, while pytest sets and deletes a variable of its own.
    inherited = {
        k: os.environ[k] for k in list(os.environ) if not k.startswith(("NOMAD_", "PYTEST_"))
    }
    return {**inherited, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}


@functools.cache
def namespaces() -> tuple[str, ...]:
    """Return the command prefix that creates new namespaces, or () if that is not permitted."""
    for command in (_NAMESPACES, (*_NAMESPACES, "--map-root-user")):
        try:
            if subprocess.run([*command, "true"], capture_output=True, check=False).returncode == 0:
                return command
        except FileNotFoundError:
            break
    return ()


if __name__ == "__main__":
    directory = Path(tempfile.mkdtemp(prefix="page-"))
    failure, transcript = run(steps_of(Path(sys.argv[1]).resolve()), directory)
    remove_folder(directory)
    sys.stdout.write(transcript)
    sys.exit(failure or None)
