"""Remember how this user reaches a cluster's hosts over SSH.

Destinations are stored next to the user's contexts rather than in the cluster, where others could change them.
"""

import json
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from urllib.parse import quote, unquote

import msgspec

from nomadpy.api_client.contexts import MAX_FILE_BYTES, config_directory
from nomadpy.api_client.errors import CliError
from nomadpy.runtime.files.atomic_file import replace_file


class Login(msgspec.Struct, frozen=True):
    """The arguments with which `ssh` reached a host."""

    destination: str
    options: tuple[str, ...] = ()


def ssh_configuration(login: Login) -> dict[str, str]:
    """Return the settings that `ssh` would use, by their lowercase names, or {} if it is not installed."""
    command = ["ssh", "-G", *login.options, "-T", "--", login.destination]
    try:
        output = subprocess.run(
            command, input="", capture_output=True, text=True, check=False
        ).stdout
    except OSError:
        return {}
    return dict(line.partition(" ")[::2] for line in output.splitlines())


def private_directory(name: str) -> Path:
    """Return a directory next to the contexts file that only the user can read. Raises CliError."""
    if not config_directory():
        raise CliError("HOME is not set. Set NOMADPY_CONFIG_DIR to a directory for your contexts.")
    directory = Path(config_directory(), name)
    for path in (directory.parent, directory):
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    return directory


def remember(ids: Iterable[str], destination: str, options: Sequence[str]) -> None:
    """Save the login of the host with these member IDs."""
    content = json.dumps({"destination": destination, "options": options}).encode()
    private_directory("hosts")
    for member_id in ids:
        replace_file(_file(member_id), content, 0o600)


def saved_login(member_id: str) -> Login | None:
    """Return how this user last reached a member. Raises CliError if the saved file is invalid."""
    if not config_directory():
        return None
    file = _file(member_id)
    try:
        if file.stat().st_size > MAX_FILE_BYTES:
            raise ValueError(f"it is larger than {MAX_FILE_BYTES >> 20} MiB")
        return msgspec.convert(json.loads(file.read_bytes()), Login)
    except FileNotFoundError:
        return None
    except (ValueError, RecursionError, msgspec.ValidationError) as error:
        raise CliError(f"{file} is invalid: {error}. Fix or rename it.") from error


def login_at(destination: str) -> Login:
    """Return the newest saved login for an SSH destination, or else one without options. Raises CliError."""
    saved = sorted(
        private_directory("hosts").glob("*.json"), key=lambda file: -file.stat().st_mtime
    )
    logins = filter(None, (saved_login(unquote(file.stem)) for file in saved))
    return next((login for login in logins if login.destination == destination), Login(destination))


def _file(member_id: str) -> Path:
    return Path(config_directory(), "hosts") / f"{quote(member_id, safe='')}.json"
