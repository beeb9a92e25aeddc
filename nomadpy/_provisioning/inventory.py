"""List a cluster's hosts, and remember how this user reaches them over SSH.

Destinations are stored next to the user's contexts rather than in the cluster, where others could change them.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.contexts import MAX_FILE_BYTES, config_directory
from nomadpy.api_client.errors import CliError
from nomadpy.config.addresses import split_host_port
from nomadpy.runtime.atomic_file import replace_file


class Member(NamedTuple):
    """One role of an agent. A host that is both a server and a client has two."""

    id: str
    name: str
    address: str
    version: str
    is_server: bool
    is_up: bool


class Login(msgspec.Struct, frozen=True):
    """The arguments with which `ssh` reached a host."""

    destination: str
    options: tuple[str, ...] = ()


def cluster_status(client: Client) -> dict[str, Any]:
    """Return the response of /v1/cluster/status."""
    status: dict[str, Any] = client.get("/v1/cluster/status", doing="querying the cluster status")
    return status


def members(client: Client) -> list[Member]:
    """Return the servers, and then the clients."""
    status = cluster_status(client)
    versions = {node["ID"]: node["Version"] for node in status["Clients"] or []}
    servers = [
        Member(
            server["ID"],
            server["Name"],
            split_host_port(server["Address"])[0],
            server["Version"],
            is_server=True,
            is_up=server["Status"] == "alive",
        )
        for server in status["Servers"]
    ]
    return servers + [
        Member(
            node["ID"],
            node["Name"],
            node["Address"],
            versions.get(node["ID"], ""),
            is_server=False,
            is_up=node["Status"] in ("ready", "initializing"),
        )
        for node in client.get("/v1/nodes", doing="listing nodes")
    ]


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
    for member_id in ids:
        replace_file(_file(member_id), content, 0o600)


def saved_login(member_id: str) -> Login | None:
    """Return how this user last reached a member. Raises CliError if the saved file is invalid."""
    file = _file(member_id)
    try:
        if file.stat().st_size > MAX_FILE_BYTES:
            raise ValueError(f"it is larger than {MAX_FILE_BYTES >> 20} MiB")
        return msgspec.convert(json.loads(file.read_bytes()), Login)
    except FileNotFoundError:
        return None
    except (ValueError, RecursionError, msgspec.ValidationError) as error:
        raise CliError(f"{file} is invalid: {error}. Fix or rename it.") from error


def _file(member_id: str) -> Path:
    return private_directory("hosts") / f"{quote(member_id, safe='')}.json"
