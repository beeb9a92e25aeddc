"""Named contexts: each cluster's address, CA, token and namespace, in a file that only the user can read."""

import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from nomadpy.api_client.config_directory import config_directory
from nomadpy.api_client.connection_settings import Settings
from nomadpy.api_client.errors import CliError

__all__ = [
    "Context",
    "config_directory",
    "current_name",
    "delete_context",
    "get_context",
    "list_contexts",
    "save_context",
    "select_context",
]

MAX_FILE_BYTES = 4 << 20
_FILE = "contexts.json"


class Context(NamedTuple):
    """How to reach one cluster.

    ca_pem: the CA certificates themselves. client_cert and client_key are absolute paths.
    ssh: a destination for the user's `ssh`. If set, connections to `address` are opened from that host.
    ssh_options: more arguments for `ssh`, such as ("-p", "2222").
    """

    name: str
    address: str
    token: str = ""
    ca_pem: str = ""
    namespace: str = ""
    region: str = ""
    server_name: str = ""
    ssh: str = ""
    ssh_options: tuple[str, ...] = ()
    client_cert: str = ""
    client_key: str = ""

    def __repr__(self) -> str:
        """Leave out the token."""
        return f"Context({self.name!r}, {self.address!r})"

    def settings(self) -> Settings:
        """Return the settings for an API client."""
        fields = self._asdict()
        return Settings(context=fields.pop("name"), **fields)


def current_name() -> str:
    """Return the default context's name, or "" if none is selected. NOMADPY_CONTEXT overrides the saved choice."""
    return os.environ.get("NOMADPY_CONTEXT", "").strip() or str(_read()["current"])


def list_contexts() -> list[Context]:
    """Return the saved contexts, sorted by name."""
    return [from_fields(name, fields) for name, fields in sorted(_read()["contexts"].items())]


def get_context(name: str) -> Context:
    """Return a saved context. Raises CliError if there is none with this name."""
    return from_fields(name, _entry(_read(), name))


def save_context(context: Context, *, select: bool = False) -> None:
    """Create or replace a context, and with `select`, make it the default. Raises CliError."""
    validate(context)
    fields = {key: value for key, value in context._asdict().items() if value and key != "name"}
    with _editing() as document:
        document["contexts"][context.name] = fields
        if select:
            document["current"] = context.name


def select_context(name: str) -> None:
    """Make a context the default, or select none for "". Raises CliError."""
    with _editing() as document:
        if name:
            _entry(document, name)
        document["current"] = name


def delete_context(name: str) -> None:
    """Delete a context. Its token stays valid. Raises CliError."""
    from nomadpy.api_client.known_servers import forget

    with _editing() as document:
        _entry(document, name)
        del document["contexts"][name]
        forget(name)
        if document["current"] == name:
            document["current"] = ""


def from_fields(name: str, fields: Any) -> Context:
    """Build a context from decoded JSON, ignoring the fields of later versions. Raises CliError."""
    if isinstance(fields, dict):
        known = {key: fields[key] for key in Context._fields[1:] if key in fields}
        options = known.pop("ssh_options", [])
        texts = [name, known.get("address"), *known.values()]
        if isinstance(options, list) and all(isinstance(text, str) for text in texts + options):
            context = Context(name, **known, ssh_options=tuple(options))
            validate(context)
            return context
    raise CliError(
        f"Context {name!r} is invalid: it needs an address, and its values must be strings."
    )


def validate(context: Context) -> None:
    """Raise CliError if a context cannot be used."""
    if not re.fullmatch(r"\w[\w.@:-]{0,127}", context.name, re.ASCII):
        raise CliError(
            f"Invalid context name {context.name[:130]!r}. Use up to 128 letters, digits and _.@:- characters, "
            "starting with a letter or digit."
        )
    problem = ""
    if not _is_address(context.address, tunneled=bool(context.ssh)):
        problem = "the address must look like https://HOST:4646, without a username"
    elif not (context.token.isascii() and context.token.isprintable()):
        problem = "the token contains invalid characters"
    elif len(context.ssh) > 1024:
        problem = "the SSH destination is longer than 1,024 characters"
    elif context.ssh and not re.fullmatch(r"[\w\[:][\w.@:/%+\\\[\]-]*", context.ssh, re.ASCII):
        problem = "the SSH destination must look like USER@HOST or ssh://USER@HOST:PORT"
    if problem:
        raise CliError(f'Context "{context.name}" is invalid: {problem}.')


def _is_address(address: str, *, tunneled: bool) -> bool:
    try:
        parts = urlsplit(address)
        if parts.scheme == "unix":
            return not tunneled
        has_host = bool(parts.hostname) and parts.port != 0 and parts.username is None
    except ValueError:
        return False
    return has_host and parts.scheme in ("http", "https")


def _entry(document: dict[str, Any], name: str) -> Any:
    if name not in document["contexts"]:
        raise CliError(f'Context "{name}" does not exist. List them with: nomadpy context list')
    return document["contexts"][name]


def _read() -> dict[str, Any]:
    empty: dict[str, Any] = {"current": "", "contexts": {}}
    directory = config_directory()
    path = os.path.join(directory, _FILE)
    # A process that dropped privileges may still have another user's HOME, which it cannot search.
    if not directory or not os.path.exists(path):
        return empty
    location = ""
    try:
        with open(path, "rb") as file:
            if os.fstat(file.fileno()).st_mode & 0o077:
                raise CliError(
                    f"Other users can access the tokens in {path}. Run: chmod 600 {path}"
                )
            content = file.read(MAX_FILE_BYTES + 1)
            document = json.loads(content) if len(content) <= MAX_FILE_BYTES else None
    except OSError as error:
        raise CliError(f"Cannot read {path}: {error.strerror}.") from error
    except json.JSONDecodeError as error:
        document, location = None, f": syntax error on line {error.lineno}"
    except ValueError, RecursionError:
        document = None
    if not isinstance(document, dict) or not isinstance(document.get("contexts"), dict):
        raise CliError(
            f"{path} is not a valid contexts file (JSON, up to {MAX_FILE_BYTES >> 20} MiB){location}. "
            "Fix it, or use -address to work without it."
        )
    return empty | document


@contextmanager
def _editing() -> Iterator[dict[str, Any]]:
    """Yield the file's contents and save them afterward, locking out other commands in between."""
    import fcntl
    from pathlib import Path

    from nomadpy.runtime.files.atomic_file import replace_file

    if not config_directory():
        raise CliError("Cannot save contexts because HOME is not set. Set NOMADPY_CONFIG_DIR.")
    directory = Path(config_directory())
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open(directory / "contexts.lock", "ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            document = _read()
            yield document
            content = json.dumps(document, indent=2).encode() + b"\n"
            if len(content) > MAX_FILE_BYTES:
                raise CliError(f"The contexts file is limited to {MAX_FILE_BYTES >> 20} MiB.")
            replace_file((directory / _FILE).resolve(), content, 0o600)
    except OSError as error:
        raise CliError(f"Cannot save contexts in {directory}: {error.strerror}.") from error
