"""Read the logins that the user has stored with `docker login`."""

import base64
import json
import os
import subprocess
from pathlib import Path
from typing import NamedTuple

from nomadpy.models.registries import registry_host

_HELPER_TIMEOUT_S = 30
_UNREADABLE = (OSError, ValueError, TypeError, AttributeError, KeyError)
_TOKEN_USER = "<token>"  # noqa: S105
"""The user name with which a credential helper marks its secret as an identity token."""


class DockerLogin(NamedTuple):
    """basic: base64 of USER:PASSWORD. identity_token: an OAuth2 refresh token, which takes its place."""

    basic: str = ""
    identity_token: str = ""


class _Entry(NamedTuple):
    """address: as Docker stored it. helper: the credential helper that has the login. login: the login, without one."""

    address: str
    helper: str
    login: DockerLogin = DockerLogin()


def has_docker_login(registry: str) -> bool:
    """Whether the user has run `docker login` for a registry, or has a credential helper for it."""
    return _entry(registry) is not None


def docker_login(registry: str) -> DockerLogin:
    """Return the user's login, which is empty if it cannot be read. Send it only to that registry."""
    if (entry := _entry(registry)) is None:
        return DockerLogin()
    if not entry.helper:
        return entry.login
    try:
        response = subprocess.run(
            [f"docker-credential-{entry.helper}", "get"],
            input=entry.address.encode(),
            capture_output=True,
            timeout=_HELPER_TIMEOUT_S,
            check=True,
        )
        login = json.loads(response.stdout)
        if login["Username"] == _TOKEN_USER:
            return DockerLogin(identity_token=login["Secret"])
        return password_login(login["Username"], login["Secret"])
    except (*_UNREADABLE, subprocess.SubprocessError):
        return DockerLogin()


def password_login(username: str, password: str) -> DockerLogin:
    """Return the login for a user name and password."""
    return DockerLogin(base64.b64encode(f"{username}:{password}".encode()).decode())


def _entry(registry: str) -> _Entry | None:
    directory = os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker")
    try:
        config = json.loads(Path(directory, "config.json").read_bytes())
        for address, helper in (config.get("credHelpers") or {}).items():
            if helper and registry_host(address) == registry:
                return _Entry(address, helper)
        for address, fields in (config.get("auths") or {}).items():
            if registry_host(address) == registry:
                login = DockerLogin(fields.get("auth", ""), fields.get("identitytoken", ""))
                return _Entry(address, config.get("credsStore", ""), login)
    except _UNREADABLE:
        pass
    return None
