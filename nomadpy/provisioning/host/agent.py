"""Inspect, enroll and uninstall the host's agent."""

from __future__ import annotations

import json
import os
import re
import shlex
import socket
import time
from pathlib import Path
from typing import Any, NamedTuple

from nomadpy.provisioning.host import files, layers, packages, survey, versions
from nomadpy.provisioning.host.process import HostError, Report, run, stream

UNIT = Path("/etc/systemd/system/nomadpy.service")
EXEC_START = re.compile(r"^ExecStart=(\S.*?) agent\b((?:.*\\\n)*.*)$", re.MULTILINE)
_REMOVAL = Path("/var/lib/nomadpy-removal.json")
"""Describes the agent while it is being uninstalled, when its own files no longer can."""
_DATA_MOUNT = Path("/var/lib/nomadpy-data-mount")
"""See daemon/data_mount.py."""

# Arguments arrive on stdin, because they can include a token. So can stdout, which is discarded.
# The variable stops `cluster init` from creating a join token that nobody would see.
_CLI = """import json, os, runpy, sys
os.environ["NOMADPY_SETUP_OVER_SSH"] = "1"
sys.stdout = open(os.devnull, "w")
sys.argv[1:] = json.load(sys.stdin)
runpy.run_module("nomadpy", run_name="__main__")"""


class Service(NamedTuple):
    """How systemd starts the agent. file: the unit or drop-in that sets ExecStart."""

    file: Path
    environment: Path
    config_paths: list[str]


def service() -> Service:
    """Read the agent's unit. Raises HostError if it does not start nomadpy from a virtual environment."""
    for file in (*sorted(UNIT.parent.glob(f"{UNIT.name}.d/*.conf"), reverse=True), UNIT):
        if commands := EXEC_START.findall(file.read_text().replace("%%", "%")):
            program, arguments = (shlex.split(part.replace("\\\n", " ")) for part in commands[-1])
            # An environment's interpreter is a link to another directory, but its script is a regular file.
            path = Path(program[0])
            environment = (path if program[1:] else path.resolve()).parent.resolve().parent
            paths = re.findall(r"\0--?config[=\0]([^\0]+)", "\0" + "\0".join(arguments))
            if paths and (environment / "pyvenv.cfg").exists():
                return Service(file, environment, paths)
            break
    raise HostError(
        f"ExecStart in {UNIT} must run `nomadpy agent -config PATH` from a virtual environment. "
        "Change it, or manage this host by hand."
    )


def inspect(_report: Report, script: str) -> dict[str, Any]:
    """Return facts about the host, without changing it. script: the source of the `describe` module."""
    machine = {"hostname": socket.gethostname(), "machine": os.uname().machine}
    agent = leaving = json.loads(_REMOVAL.read_text()) if _REMOVAL.exists() else None
    if UNIT.exists():
        unit = service()
        working = versions.FALLBACK if versions.FALLBACK.exists() else unit.environment
        command = (str(working / "bin/python"), "-I", "-", *unit.config_paths)
        try:
            agent = json.loads(
                run(*command, stdin=script, doing="reading the agent's configuration")
            )
        except HostError:
            if versions.is_damaged(working):
                return machine | {"damaged_environment": str(working.resolve())}
            raise
        agent["environment"] = str(unit.environment)
        agent["config_dir"] = unit.config_paths[0]
    return {
        **machine,
        "has_systemd": Path("/run/systemd/system").is_dir(),
        "has_apt": packages.is_supported(),
        "missing_for_install": packages.missing_for_install(),
        "missing_for_clock": packages.missing_for_clock(),
        "missing_for_client": packages.missing_for_client(),
        "versions": versions.installed(),
        "layers": layers.installed(),
        "is_unconfirmed": versions.FALLBACK.exists(),
        "is_partly_removed": leaving is not None and agent == leaving,
        "agent": agent,
    }


def enroll(report: Report, environment: str, arguments: list[str]) -> None:
    """Run `cluster init`, `join` or `address` from an environment, and report its warnings."""
    unit_text = UNIT.read_text() if UNIT.exists() else None
    if unit_text is None:
        versions.select(Path(environment))
    elif not any(argument.startswith(("-adopt=", "-config-dir=")) for argument in arguments):
        arguments = [*arguments, f"-config-dir={service().config_paths[0]}"]
    command = (f"{environment}/bin/python", "-I", "-c", _CLI)
    try:
        stream(*command, stdin=json.dumps(arguments), doing="setting up the agent", report=report)
    finally:
        # A local rerun regenerates the unit, but this one has promised to keep the operator's changes.
        if unit_text is not None and UNIT.read_text() != unit_text:
            files.write(UNIT, unit_text)
            run("systemctl", "daemon-reload", doing="reloading systemd")


def credentials(_report: Report, ca_file: str) -> dict[str, str]:
    """Return the CA certificate, and the management token that `cluster init` saved."""
    file = Path(service().config_paths[0], "admin.env")
    text = file.read_text() if file.exists() else ""
    if not (token := re.search(r"^export NOMAD_TOKEN=(\S+)$", text, re.MULTILINE)):
        raise HostError(
            f"This host is in a cluster, but {file} has no token. "
            "To get access, run: nomadpy context admin -use -ssh USER@SERVER NAME"
        )
    return {"token": token[1], "ca_pem": Path(ca_file).read_text()}


def admin_token(_report: Report) -> Any:
    """Create a management token, and return it with its accessor ID and the CA certificate."""
    unit, module = service(), "nomadpy.provisioning.admin_token"
    command = (f"{unit.environment}/bin/python", "-I", "-m", module, *unit.config_paths)
    return json.loads(run(*command, doing="getting admin access"))


def uninstall(report: Report, agent: dict[str, Any]) -> None:
    """Stop the agent and remove the software. No configuration or data is deleted."""
    _retire(report, agent)
    versions.uninstall(report)
    run("systemctl", "daemon-reload", doing="reloading systemd")
    files.remove(_REMOVAL)


def retire_copy(report: Report, agent: dict[str, Any]) -> None:
    """Set aside the identity and the data that this machine has copied from a member."""
    _retire(report, agent)
    run("systemctl", "daemon-reload", doing="reloading systemd")
    files.remove(_REMOVAL)


def clean_up(report: Report) -> None:
    """Stop and remove the tasks of the stopped agent."""
    unit = service()
    flags = [f"-config={path}" for path in unit.config_paths]
    cleanup = (str(unit.environment / "bin/nomadpy"), "node", "cleanup", "-force", *flags)
    stream(*cleanup, doing="cleaning up", report=report)


def _retire(report: Report, agent: dict[str, Any]) -> None:
    files.write(_REMOVAL, json.dumps(agent))
    if UNIT.exists():
        run("systemctl", "disable", "--now", "nomadpy", doing="stopping the agent")
        clean_up(report)
        files.remove(UNIT)
    files.remove(_DATA_MOUNT)
    _retire_identity(report, agent, Path(agent["config_dir"]))


def _retire_identity(report: Report, agent: dict[str, Any], config_dir: Path) -> None:
    """Rename the files that belong to the revoked member, so that the host can be added again as a new one."""
    suffix = time.strftime(".removed-%Y%m%d-%H%M%S")
    generated = (
        "nomadpy.hcl",
        "zz-nomadpy.hcl",
        "nomadpy-servers.hcl",
        "admin.env",
        survey.INHERITED_FILE,
        survey.MEASURED_FILE,
    )
    paths = [Path(path) for path in agent["identity_paths"] if path]
    paths += [
        Path(agent["data_dir"], name) for name in ("trust.json", "restore", "advertised-interface")
    ]
    paths += [config_dir / name for name in generated]
    for path in filter(Path.exists, paths):
        try:
            files.rename(path, Path(f"{path}{suffix}"))
        except OSError as error:
            report(f"Warning: move {path} aside before you add this host again ({error.strerror})")
    kind = "copied" if agent.get("copy_of") else "revoked"
    report(f"Renamed the {kind} identity's files to *{suffix}")
