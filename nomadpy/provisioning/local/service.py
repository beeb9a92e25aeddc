"""Start and stop this host's agent, as a systemd service or as a background process."""

import contextlib
import os
import pwd
import stat
import subprocess
import sys
import time
from pathlib import Path

import psutil

from nomadpy.api_client.errors import CliError
from nomadpy.config.load import load
from nomadpy.provisioning.local.machine import Machine
from nomadpy.provisioning.local.units import USER, unit
from nomadpy.runtime import programs
from nomadpy.runtime.files.atomic_file import replace_file, sync_path
from nomadpy.runtime.files.data_dir_lock import LOCK_FILE, is_locked
from nomadpy.runtime.files.presence import exists

UNIT = Path("/etc/systemd/system/nomadpy.service")
SYSTEMD = Path("/run/systemd/system")
COMMAND_S = 630.0
"""`systemctl start` returns when the agent is ready, which the unit allows 10 minutes for."""
STOP_S = 60.0
SHOWN_LOG_LINES = 15


class AgentProcess:
    """An agent that this command started in the background."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path, offset: int) -> None:
        """offset: the size of the log before the process started."""
        self._process = process
        self._log = log
        self._offset = offset

    def failure(self) -> str:
        """Return the exit code and the last output if the agent has exited, or "" while it runs."""
        if (code := self._process.poll()) is None:
            return ""
        with self._log.open("rb") as log:
            log.seek(self._offset)
            lines = log.read().decode("utf-8", "replace").strip().splitlines()
        output = "\n".join(f"  {line}" for line in lines[-SHOWN_LOG_LINES:])
        return f"The agent exited with code {code} during startup. From {self._log}:\n\n{output}\n"


def has_systemd() -> bool:
    """Return whether this host runs systemd and this user can manage it."""
    return os.geteuid() == 0 and SYSTEMD.is_dir()


def program() -> list[str]:
    """Return the command that runs this installation of nomadpy."""
    current = Path(sys.prefix).parent.parent / "current"
    if current.is_symlink() and current.resolve() == Path(sys.prefix):
        return [str(current / "bin/nomadpy")]  # `cluster upgrade` changes this link.
    return [sys.executable, "-m", "nomadpy"]


def service_user(machine: Machine) -> str:
    """Return the service's user: `nomadpy` for a server that runs no jobs, otherwise root.

    Other users cannot run an installation in root's home directory. Such a server runs as root without capabilities.
    """
    return "root" if machine.client or not _is_world_executable(Path(sys.executable)) else USER


def running(machine: Machine) -> bool:
    """Return whether an agent holds the lock on the data directory."""
    return is_locked(machine.data_dir)


def install(machine: Machine) -> None:
    """Write the unit, give a server's user its files, and enable and start the service."""
    user = service_user(machine)
    if user == USER:
        _create_user()
        _chown_server_files(machine)
        if not machine.adopted:
            owner = pwd.getpwnam(USER)
            share_private_files(machine.config_dir, owner.pw_uid, owner.pw_gid)
    text = unit(machine, start=program(), user=user)
    if not exists(UNIT) or UNIT.read_text() != text:
        # systemd treats an empty unit, which a power failure could leave, as masked.
        replace_file(
            UNIT, text.encode(), stat.S_IMODE(UNIT.stat().st_mode) if exists(UNIT) else 0o644
        )
    _run("systemctl", "daemon-reload")
    try:
        _run("systemctl", "enable", "--now", UNIT.name)
    except CliError as error:
        raise CliError(f"{_journal()}{error}") from error
    for link in UNIT.parent.glob(f"*.wants/{UNIT.name}"):
        sync_path(link.parent)


def share_private_files(config_dir: Path, uid: int, gid: int) -> None:
    """Let the service's user read the configuration files in `config_dir` and the keys there that they name.

    An operator who copies them to a new host cannot do this, because the user does not exist yet. Configuration files stay
    owned by root. Nothing outside the directory is changed, so a setting cannot hand over an arbitrary file.
    """
    config = load([str(config_dir)], {})
    keys = (
        config.snapshot_agent.aws_storage.encryption_key_file,
        config.keyring.get("file", {}).get("path", ""),
    )
    for file in config_dir.iterdir():
        status = file.lstat()
        if not stat.S_ISREG(status.st_mode) or status.st_uid != 0 or status.st_mode & stat.S_IROTH:
            continue
        if file.suffix in (".hcl", ".json"):
            os.chown(file, -1, gid)
            file.chmod(0o640)
        elif str(file) in keys:
            os.chown(file, uid, gid)


def stop(machine: Machine, *, as_service: bool) -> None:
    """Stop the agent if it is running. Its tasks keep running. Raises CliError."""
    if as_service and exists(UNIT):
        _run("systemctl", "stop", UNIT.name)
    if not running(machine):
        return
    lock = machine.data_dir / LOCK_FILE
    with contextlib.suppress(ValueError, psutil.Error):
        process = psutil.Process(int(lock.read_text()))
        # The PID means another process if the agent runs in a container.
        if any(file.path == str(lock.resolve()) for file in process.open_files()):
            process.terminate()
            deadline = time.monotonic() + STOP_S  # noqa: TID251 - waits for another process
            while running(machine) and time.monotonic() < deadline:  # noqa: TID251
                time.sleep(0.05)  # noqa: TID251
    if running(machine):
        raise CliError(
            f"Cannot stop the agent that uses {machine.data_dir}. Stop it and rerun this command."
        )


def restart(machine: Machine, *, as_service: bool) -> AgentProcess | None:
    """Restart the agent without changing its unit. Returns the process if it runs in the background. Raises CliError."""
    if as_service and exists(UNIT):
        _run("systemctl", "restart", UNIT.name)
        return None
    stop(machine, as_service=False)
    return start_in_background(machine)


def start_in_background(machine: Machine) -> AgentProcess:
    """Start an agent that outlives this command and logs to the data directory."""
    with log_file(machine).open("ab") as log:
        offset = log.tell()
        process = subprocess.Popen(
            [*program(), "agent", "-config", str(machine.config_dir)],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd="/",
            start_new_session=True,
        )
    return AgentProcess(process, log_file(machine), offset)


def log_file(machine: Machine) -> Path:
    """Return the log file of a background agent."""
    return machine.data_dir / "agent.log"


def _journal() -> str:
    """Return the service's latest output, which says why it did not start."""
    command = ["journalctl", "-u", UNIT.name, "-n", str(SHOWN_LOG_LINES), "-o", "cat", "-q"]
    try:
        return programs.run(command, 10, check=False).stdout
    except OSError:
        return ""


def _create_user() -> None:
    try:
        pwd.getpwnam(USER)
    except KeyError:
        home = "/var/lib/nomadpy"
        _run("useradd", "--system", "--home-dir", home, "--shell", "/usr/sbin/nologin", USER)


def _chown_server_files(machine: Machine) -> None:
    """Make the server's user the owner of its data directory and certificates."""
    owner = pwd.getpwnam(USER)
    for path in (machine.data_dir, machine.tls_dir, *machine.tls_dir.iterdir()):
        os.chown(path, owner.pw_uid, owner.pw_gid)
    # Root owns these if the host was once a client too.
    for name in (LOCK_FILE, "server"):
        with contextlib.suppress(FileNotFoundError):
            os.lchown(machine.data_dir / name, owner.pw_uid, owner.pw_gid)


def _is_world_executable(path: Path) -> bool:
    """Return whether every user can execute the program and the target of its symlink."""
    paths = {path.absolute(), path.resolve()}
    return all(
        part.stat().st_mode & 0o001
        for candidate in paths
        for part in (candidate, *candidate.parents)
    )


def _run(*words: str) -> None:
    advice = "Fix the problem and rerun this command. It resumes where it stopped."
    programs.run(words, COMMAND_S, lambda failure: CliError(f"{failure}\n{advice}"))
