"""Resolve registry credentials for an image and encode them as Docker's auth header.

The Docker SDK handles config files and credential helpers. It is large, so it is imported lazily, and only here.
"""

from __future__ import annotations

import asyncio
import base64
import json
from pathlib import Path
from typing import Any

from nomadpy import logs
from nomadpy.agent.drivers.base import DriverError, Preparing
from nomadpy.agent.drivers.docker.policy import AuthPolicy, DockerTaskConfig, TaskAuth
from nomadpy.errors import NomadError
from nomadpy.hcl.text_files import read_text

log = logs.get(__name__)

HELPER_TIMEOUT_S = 60.0


async def find_header(
    image: str, config: DockerTaskConfig, policy: AuthPolicy, preparing: Preparing
) -> str:
    """The X-Registry-Auth value for pulling `image`, "" for an anonymous pull.

    Raises DriverError when credentials cannot be found, unless the task goes on without (`auth_soft_fail`)."""
    try:
        auth = config.auth
        if auth is not None and auth.variable:
            auth = await _from_variable(auth, preparing)
        return await _in_time(image, auth, policy)
    except DriverError as error:
        if not config.auth_soft_fail:
            raise
        log.warning("pulling without credentials", image=image, reason=error.message)
        preparing.tell(f"Pulling without credentials: {error.message}")
        return ""


async def _in_time(image: str, auth: TaskAuth | None, policy: AuthPolicy) -> str:
    """Docker's library waits for a credential helper without a limit."""
    try:
        async with asyncio.timeout(HELPER_TIMEOUT_S):
            return await asyncio.to_thread(registry_header, image, auth, policy)
    except TimeoutError as error:
        raise DriverError(
            f"failed to find docker auth for {image!r}: the credential helper timed out after "
            f"{HELPER_TIMEOUT_S:g} seconds; try running it manually on the node",
            recoverable=True,
        ) from error


async def _from_variable(auth: TaskAuth, preparing: Preparing) -> TaskAuth:
    """The credentials that a variable holds; what the job itself says beside it wins."""
    path = auth.variable
    try:
        items = await preparing.variable(path)
    except NomadError as error:
        raise DriverError(
            f"cannot read registry credentials from variable {path!r}: {error.message}",
            recoverable=True,
        ) from error
    if not items.get("password"):
        raise DriverError(
            f"variable {path!r} has no registry credentials: add the items username and password",
            recoverable=True,
        )
    return TaskAuth(
        username=auth.username or items.get("username", ""),
        password=items["password"],
        email=auth.email,
        server_address=auth.server_address or items.get("server_address", ""),
    )


def registry_header(image: str, task_auth: TaskAuth | None, policy: AuthPolicy) -> str:
    """The header for these credentials of a job, else for those of the operator's helper, else config file; blocking.

    Raises DriverError when a helper or file cannot be read.
    """
    if task_auth is not None and (task_auth.username or task_auth.password):
        return _encode(
            {
                "username": task_auth.username,
                "password": task_auth.password,
                "email": task_auth.email,
                "serveraddress": task_auth.server_address,
            }
        )
    if not (policy.config or policy.helper):
        return ""
    from docker import auth, errors

    try:
        registry, _ = auth.resolve_repository_name(image)
        found = None
        if policy.helper:
            config = auth.AuthConfig({"credsStore": policy.helper})
            found = auth.resolve_authconfig(config, registry)
        if policy.config and not found:
            config = auth.load_config(policy.config, _config_file(policy.config))
            found = auth.resolve_authconfig(config, registry)
    except (errors.DockerException, OSError, ValueError) as error:
        raise DriverError(f"failed to find docker auth for {image!r}: {error}") from error
    except (KeyError, TypeError, AttributeError) as error:
        # The library does not check the form of the JSON that it reads.
        raise DriverError(
            f"failed to find docker auth for {image!r}: the config file or the credential helper's "
            "output is not in Docker's format"
        ) from error
    return _encode(found) if found else ""


def _config_file(path: str) -> Any:
    """Docker's library takes a file with a byte-order mark for one without credentials. None leaves the file to it."""
    try:
        return json.loads(read_text(Path(path).read_bytes()))
    except (OSError, ValueError) as error:
        # The library says nothing: it takes the user's own file or no credentials.
        log.warning("failed to read docker auth config", path=path, error=str(error))
        return None


def _encode(credentials: dict[str, Any]) -> str:
    return base64.urlsafe_b64encode(json.dumps(credentials).encode()).decode()
