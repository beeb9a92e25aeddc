"""Read the logins that the user has stored with `docker login`."""

from __future__ import annotations

import base64
import json
import os
import subprocess
from pathlib import Path
from typing import NamedTuple

from nomadpy.models.registries import registry_host

_HELPER_TIMEOUT_S = 30
_UNREADABLE = (OSError, ValueError, TypeError, AttributeError, KeyError)


class _Entry(NamedTuple):
    """address: as Docker stored it. helper: the credential helper that has the login. auth: the login, without one."""

    address: str
    helper: str
    auth: str


def has_docker_login(registry: str) -> bool:
    """Whether the user has run `docker login` for a registry, or has a credential helper for it."""
    return _entry(registry) is not None


def basic_credentials(registry: str) -> str:
    """Return the user's login as base64 of USER:PASSWORD, or "" if it cannot be read. Send it only to that registry."""
    if (entry := _entry(registry)) is None:
        return ""
    if not entry.helper:
        return entry.auth
    try:
        response = subprocess.run(
            [f"docker-credential-{entry.helper}", "get"],
            input=entry.address.encode(),
            capture_output=True,
            timeout=_HELPER_TIMEOUT_S,
            check=True,
        )
        login = json.loads(response.stdout)
        return base64.b64encode(f"{login['Username']}:{login['Secret']}".encode()).decode()
    except (*_UNREADABLE, subprocess.SubprocessError):
        return ""


def _entry(registry: str) -> _Entry | None:
    directory = os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker")
    try:
        config = json.loads(Path(directory, "config.json").read_bytes())
        for address, helper in (config.get("credHelpers") or {}).items():
            if helper and registry_host(address) == registry:
                return _Entry(address, helper, "")
        for address, fields in (config.get("auths") or {}).items():
            if registry_host(address) == registry:
                return _Entry(address, config.get("credsStore", ""), fields.get("auth", ""))
    except _UNREADABLE:
        pass
    return None
