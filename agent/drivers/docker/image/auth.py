"""Resolve registry credentials for an image and encode them as Docker's auth header.

The Docker SDK handles config files and credential helpers. It is large, so it is imported lazily, and only here.
"""

import asyncio
import base64
import json
from pathlib import Path
from typing import Any

from nomadpy.agent.drivers.base import DriverError, Preparing, ProvidesImages
from nomadpy.agent.drivers.docker.policy import AuthPolicy, DockerTaskConfig, TaskAuth
from nomadpy.hcl.text_files import read_text
from nomadpy.models.registries import DOCKER_HUB, parse_image
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

HELPER_TIMEOUT_S = 60.0


async def find_header(
    image: str, config: DockerTaskConfig, policy: AuthPolicy, preparing: Preparing
) -> str:
    """Return the X-Registry-Auth value for pulling `image`, or "" for an anonymous pull.

    Raises DriverError if credentials cannot be found, unless `auth_soft_fail` is set.
    """
    try:
        auth = config.auth
        if auth is not None and auth.variable:
            auth = await _from_variable(auth, preparing)
        return await _header_with_timeout(image, auth, policy)
    except DriverError as error:
        if not config.auth_soft_fail:
            raise
        log.warning("pulling without credentials", image=image, reason=error.message)
        preparing.tell(f"Pulling without credentials: {error.message}")
        return ""


async def namespace_auth(image: str, preparing: Preparing) -> TaskAuth | None:
    """Return the login from `nomadpy registry login`, if there is one. Raises NomadError."""
    login = await preparing.registry_login(image) if isinstance(preparing, ProvidesImages) else None
    if login is None or not login.password:
        return None
    registry = parse_image(image).registry
    address = "https://index.docker.io/v1/" if registry == DOCKER_HUB else registry
    return TaskAuth(username=login.username, password=login.password, server_address=address)


def login_advice(image: str, namespace: str) -> str:
    """Return what to do about a pull that the registry rejected."""
    return (
        "Check the image's name. If it is private, store a valid login: "
        f"nomadpy registry login -namespace {namespace} -username USER {parse_image(image).registry}"
    )


async def _header_with_timeout(image: str, auth: TaskAuth | None, policy: AuthPolicy) -> str:
    """Apply a timeout, because the Docker SDK waits indefinitely for a credential helper."""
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
    """Read credentials from a variable. Values set in the job take precedence."""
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
    """Build the header from the job's credentials, the operator's helper or the config file, in that order. Blocking.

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
        credentials = None
        if policy.helper:
            config = auth.AuthConfig({"credsStore": policy.helper})
            credentials = auth.resolve_authconfig(config, registry)
        if policy.config and not credentials:
            config = auth.load_config(policy.config, _config_file(policy.config))
            credentials = auth.resolve_authconfig(config, registry)
    except (errors.DockerException, OSError, ValueError) as error:
        raise DriverError(f"failed to find docker auth for {image!r}: {error}") from error
    except (KeyError, TypeError, AttributeError) as error:
        # The SDK does not validate the structure of the JSON that it reads.
        raise DriverError(
            f"failed to find docker auth for {image!r}: the config file or the credential helper's "
            "output is not in Docker's format"
        ) from error
    return _encode(credentials) if credentials else ""


def _config_file(path: str) -> Any:
    """Parse the file here, because the Docker SDK ignores one with a BOM. None falls back to the SDK."""
    try:
        return json.loads(read_text(Path(path).read_bytes()))
    except (OSError, ValueError) as error:
        # The SDK would silently fall back to the user's own file or to no credentials.
        log.warning("failed to read docker auth config", path=path, error=str(error))
        return None


def _encode(credentials: dict[str, Any]) -> str:
    return base64.urlsafe_b64encode(json.dumps(credentials).encode()).decode()
