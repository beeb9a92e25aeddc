"""The `registry` commands, which manage the logins that nodes use to pull a namespace's images."""

import getpass
import sys

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.id_lookup import say_no_variables
from nomadpy.cli.core.output import age, say, table, warn
from nomadpy.local.registries import DENIED, login_status
from nomadpy.models.registries import LOGINS, login_path, registry_host, registry_of_path

_MAX_PASSWORD_LENGTH = 32 << 10


@command(
    "registry login [options] <registry>",
    "Store a login that nodes use to pull the namespace's images from a registry, such as ghcr.io or docker.io. "
    "The password is read from a prompt or from stdin. Use a read-only token that does not expire.",
    flags=(text("username", "The user name. Required.", "name"),),
    operands=(1, 1),
    examples=("nomadpy registry login -username deploy ghcr.io",),
)
def login(call: Call) -> int:
    """Check a login with its registry, and store it."""
    registry, username = _registry(call), call.options.text("username")
    verb = "Replaced" if _has_login(call, registry) else "Stored"
    if not username:
        raise UsageError("-username is required")
    password = _password()
    status = login_status(registry, username, password)
    if status in DENIED:
        raise CliError(
            f"{registry} rejected the login, so it was not stored. Check the user name and the password."
        )
    body = {"Items": {"username": username, "password": password}}
    stored = call.client.put(f"/v1/var/{login_path(registry)}", body, doing="storing the login")
    say(f'{verb} the login for {registry} in namespace "{stored["Namespace"]}"')
    if status != 200:
        warn(
            f"The login was not checked, because this machine got no usable response from {registry}."
        )
    return 0


@command(
    "registry logout [options] <registry>",
    "Delete the namespace's login for a registry. Running tasks are not affected.",
    operands=(1, 1),
    examples=("nomadpy registry logout ghcr.io",),
)
def logout(call: Call) -> int:
    """Delete a login."""
    registry = _registry(call)
    if not _has_login(call, registry):
        raise CliError(
            f"This namespace has no login for {registry} that this token can see. See `nomadpy registry list`."
        )
    call.client.delete(f"/v1/var/{login_path(registry)}", doing="deleting the login")
    say(f"Deleted the login for {registry}")
    return 0


@command(
    "registry list [options]", "List the registries for which a login is stored.", flags=(JSON,)
)
def list_(call: Call) -> int:
    """List logins."""
    logins = [
        {
            "Registry": registry_of_path(row["Path"]),
            "Namespace": row["Namespace"],
            "ModifyTime": row["ModifyTime"],
        }
        for row in call.client.get("/v1/vars", {"prefix": LOGINS}, doing="listing logins") or ()
    ]
    if not call.formatted(logins):
        rows = [[row["Registry"], row["Namespace"], age(row["ModifyTime"])] for row in logins]
        if rows:
            say(table("Registry|Namespace|Updated", rows))
        else:
            say_no_variables(call.client, LOGINS, "No registry logins found")
    return 0


def _has_login(call: Call, registry: str) -> bool:
    path = login_path(registry)
    listed = call.client.get("/v1/vars", {"prefix": path}, doing="listing logins")
    return any(row["Path"] == path for row in listed or ())


def _registry(call: Call) -> str:
    registry = registry_host(call.operand())
    if not login_path(registry):
        raise UsageError("Invalid registry. Use HOST or HOST:PORT, such as ghcr.io.")
    return registry


def _password() -> str:
    try:
        entered = (
            getpass.getpass("Password or token: ")
            if sys.stdin.isatty()
            else sys.stdin.read(_MAX_PASSWORD_LENGTH + 1)
        )
    except EOFError, UnicodeError:
        entered = ""
    if not entered.strip() or len(entered) > _MAX_PASSWORD_LENGTH:
        raise CliError(
            f"Enter a password of up to {_MAX_PASSWORD_LENGTH >> 10} KiB, or pipe it to this command."
        )
    return entered.rstrip("\r\n")
