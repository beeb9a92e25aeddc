"""Switch the agent to another installed version, and back if it does not become healthy.

The host rolls back on its own, so a lost connection cannot leave it without a working agent. Neither can a power failure,
because the host boots the old version until the new one has been healthy.
"""

from __future__ import annotations

import contextlib
import http.client
import ssl
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from nomadpy.provisioning.host import files, versions
from nomadpy.provisioning.host.agent import EXEC_START, Service, service
from nomadpy.provisioning.host.process import HostError, Report, attempt, run

_TRIAL = Path("/run/systemd/system/nomadpy.service.d/zz-upgrade.conf")
_STABLE_S = 3.0
_POLL_S = 0.25
# Importing the daemon finds a broken installation before the agent stops, and warms the page cache for the restart.
_CHECK = """import runpy, sys
import nomadpy.daemon.process
from nomadpy.fsm.formats import HIGHEST
if HIGHEST < int(sys.argv[1]):
    sys.exit(f"it supports log formats up to {HIGHEST}, but the cluster was finalized at {sys.argv[1]}")
sys.argv[1:2] = ["config", "validate"]
runpy.run_module("nomadpy", run_name="__main__")"""


def validate(report: Report, environment: str, log_format: int) -> None:
    """Raise HostError unless a version can run with this host's configuration and plugins, and the cluster's log."""
    unit, python = service(), f"{environment}/bin/python"
    if lost := sorted(_plugins(unit.environment) - _plugins(Path(environment))):
        raise HostError(
            f"The new version lacks these plugins: {', '.join(lost)}. Install each of them and its dependencies with "
            f"`{python} -m pip install --no-deps FILE`, and rerun this command."
        )
    command = (python, "-I", "-c", _CHECK, str(log_format), *unit.config_paths)
    report(run(*command, doing="validating with the new version").strip())


def activate(report: Report, environment: str, agent: dict[str, Any], timeout_s: float) -> None:
    """Restart the agent from an environment. If it does not become healthy, roll back and raise HostError."""
    unit = service()
    if unit.environment != Path(environment) and not versions.FALLBACK.exists():
        versions.point(versions.FALLBACK, unit.environment)
    versions.select(unit.environment)
    _start_through_link(unit)
    try:
        with _on_trial(unit, environment):
            _restart(report, Path(environment), agent, timeout_s)
            versions.select(Path(environment))
    except HostError as error:
        journal = attempt("journalctl", "-u", "nomadpy", "-n", "15", "-o", "cat", "-q").stdout
        report("The new version did not become healthy. Rolling back")
        outcome = roll_back(report, agent, timeout_s)
        raise HostError(f"{error}\n{journal}{outcome}") from error


def confirm(report: Report) -> None:
    """Accept the running version, and delete those that are no longer needed."""
    if versions.FALLBACK.exists():
        files.rename(versions.FALLBACK, versions.PREVIOUS)
    versions.prune(report)


def roll_back(report: Report, agent: dict[str, Any], timeout_s: float) -> str:
    """Return to the last good version, and describe the outcome."""
    if not versions.FALLBACK.exists():
        return "There is no other version to roll back to."
    environment = versions.FALLBACK.resolve()
    versions.select(environment)
    try:
        _restart(report, environment, agent, timeout_s)
    except HostError as error:
        return f"The previous version is not healthy either: {error}\nSee `journalctl -u nomadpy` on the host."
    files.remove(versions.FALLBACK)
    return f"Rolled back to {versions.installed().get(str(environment), environment)}."


def select_for_restart(report: Report, environment: Path) -> None:
    """Make the agent's next start use an environment, and keep the running one as the previous version."""
    validate(report, str(environment), 0)
    unit = service()
    if unit.environment != environment:
        versions.point(versions.PREVIOUS, unit.environment)
    versions.select(environment)
    _start_through_link(unit)
    attempt("systemctl", "daemon-reload")


def discard_damaged(_report: Report, environment: str) -> None:
    """See `versions.discard`."""
    versions.discard(Path(environment))


def start(_report: Report) -> None:
    """Start the agent if it is down."""
    attempt("systemctl", "reset-failed", "nomadpy")
    # This may join a start that was already failing. `await_healthy` checks the result.
    attempt("systemctl", "start", "nomadpy")


def await_healthy(report: Report, agent: dict[str, Any], timeout_s: float) -> None:
    """Wait until the agent runs and is healthy. Raises HostError."""
    _restart(report, service().environment, agent, timeout_s)


def _plugins(environment: Path) -> set[str]:
    return {
        package.name
        for package in versions.distributions(environment)
        if any(entry.group.startswith("nomadpy.") for entry in package.entry_points)
    }


def _start_through_link(unit: Service) -> None:
    """Change the program in a manual installation's unit, and nothing else."""
    before = unit.file.read_text()
    after = EXEC_START.sub(rf"ExecStart={versions.PROGRAM} agent\2", before)
    if after != before:
        files.write(unit.file, after)


@contextlib.contextmanager
def _on_trial(unit: Service, environment: str) -> Iterator[None]:
    """Override the unit's program with a drop-in that does not survive a reboot."""
    _, arguments = EXEC_START.findall(unit.file.read_text())[-1]
    command = f"{environment}/bin/nomadpy agent{arguments}"
    files.write(_TRIAL, f"[Service]\nExecStart=\nExecStart={command}\n")
    try:
        run("systemctl", "daemon-reload", doing="reloading systemd")
        yield
    finally:
        _TRIAL.unlink()
        with contextlib.suppress(OSError):
            _TRIAL.parent.rmdir()
        run("systemctl", "daemon-reload", doing="reloading systemd")


def _restart(report: Report, environment: Path, agent: dict[str, Any], timeout_s: float) -> None:
    if not _pid(agent, environment):
        report(f"Restarting the agent from {environment}")
        attempt("systemctl", "reset-failed", "nomadpy")
        # Unlike `restart`, `stop` cancels the job of a start that hangs.
        run("systemctl", "stop", "nomadpy", doing="stopping the agent")
        run("systemctl", "start", "nomadpy", doing="starting the agent", timeout_s=timeout_s)
    started = last_problem = time.monotonic()  # noqa: TID251
    first_pid = 0
    while True:
        pid = _pid(agent, environment)
        first_pid = first_pid or pid
        if pid != first_pid:
            raise HostError("The agent exited after it started.")
        problem = _health_problem(agent) if pid else "it is not running"
        now = time.monotonic()  # noqa: TID251
        if problem:
            last_problem = now
            if now - started > timeout_s:
                raise HostError(f"The agent is not healthy after {timeout_s:.0f}s: {problem}")
        elif now - last_problem > _STABLE_S:
            return
        time.sleep(_POLL_S)  # noqa: TID251


def _pid(agent: dict[str, Any], environment: Path) -> int:
    """Return the agent's PID if it runs from this environment, or else 0."""
    with contextlib.suppress(OSError, ValueError):
        pid = int(Path(agent["data_dir"], "agent.lock").read_text())
        program = Path(f"/proc/{pid}/cmdline").read_text().partition("\0")[0]
        if Path(program).parent.resolve() == environment / "bin":
            return pid
    return 0


def _health_problem(agent: dict[str, Any]) -> str:
    url = urlsplit(agent["local_url"])
    try:
        connection = http.client.HTTPConnection(url.netloc, timeout=15)
        if url.scheme == "https":
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname = False  # The certificate need not include the local address.
            tls.load_verify_locations(agent["ca_file"])
            if agent["certificate"]:
                tls.load_cert_chain(*agent["certificate"])
            connection = http.client.HTTPSConnection(url.netloc, timeout=15, context=tls)
        with contextlib.closing(connection):
            connection.request("GET", "/v1/agent/health?registered=true")
            response = connection.getresponse()
            body = response.read(500).decode(errors="replace")
            return "" if response.status == 200 else f"HTTP {response.status} {body}"
    except (OSError, http.client.HTTPException) as error:
        return repr(error)
