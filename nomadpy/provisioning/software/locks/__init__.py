"""Describe the layers of a host's runtime, from the generated lock files in this directory."""

import hashlib
import os
import re
from pathlib import Path

lazy from rattler import Channel
lazy from rattler.exceptions import InvalidChannelError

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning import host
from nomadpy.provisioning.host.layers import Layer

DIRECTORY = Path(__file__).parent
MACHINES = ("x86_64", "aarch64")
CHANNEL = "conda-forge"
_RECIPE = ("layers.py", "unpack.sh")


def require_supported_machine(machine: str) -> None:
    """Raise CliError unless there is a runtime for this architecture."""
    if machine not in MACHINES:
        raise CliError(
            f"nomadpy has no runtime for {machine}, only for {' and '.join(MACHINES)}. "
            "Install it by hand, with Python 3.15."
        )


def python_layer(machine: str) -> Layer:
    """Return the interpreter and the libraries that every host has. Raises CliError for an unsupported machine."""
    require_supported_machine(machine)
    header, _, packages = (DIRECTORY / f"interpreter-{machine}.txt").read_text().partition("\n")
    requirements = (DIRECTORY / f"libraries-{machine}.txt").read_text()
    (locked_on,) = re.findall(r"\d+-\d+-\d+", header)
    name = _name("python", machine, packages + requirements)
    return Layer(name, machine, requirements, packages, locked_on)


def policies_layer(machine: str) -> Layer:
    """Return the libraries with which servers evaluate admission policies. Raises CliError for an unsupported machine."""
    require_supported_machine(machine)
    requirements = (DIRECTORY / f"policies-{machine}.txt").read_text()
    return Layer(_name("policies", machine, requirements), machine, requirements)


def channel_url() -> str:
    """Return the URL under which the interpreter's packages are. It ends with a slash."""
    channel = os.environ.get("NOMADPY_CONDA_CHANNEL") or CHANNEL
    try:
        return Channel(channel).base_url
    except InvalidChannelError as error:
        raise CliError("NOMADPY_CONDA_CHANNEL must be the URL of a conda-forge mirror.") from error


def _name(kind: str, machine: str, lock: str) -> str:
    recipe = b"".join(Path(host.__file__).with_name(file).read_bytes() for file in _RECIPE)
    return f"{kind}-{machine}-{hashlib.sha256(lock.encode() + recipe).hexdigest()[:12]}"
