"""Notice that a project already has data on the cluster's hosts, from running there under Docker Compose."""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.logins import saved_login
from nomadpy.api_client.views import views
from nomadpy.models.cluster.agent import ComposeVolume
from nomadpy.models.nodes.node import NodeListStub
from nomadpy.stacks.cluster import docker_nodes

MAX_NODES = 16
_TIMEOUT_S = 5
_NOT_OFFERED = (403, 404, 501)
"""The token is not an administrator's, or an agent is older."""


def existing_data_warnings(client: Client, project: str, keys: Collection[str]) -> list[str]:
    """Return a warning for each node that has one of these Compose volumes. Only the oldest MAX_NODES are asked."""
    nodes = sorted(docker_nodes(client) or (), key=lambda node: node.create_index)[:MAX_NODES]

    def warning(node: NodeListStub) -> str:
        try:
            volumes = _compose_volumes(client, node.id)
        except CliError as error:
            if isinstance(error, ApiError) and error.code in _NOT_OFFERED:
                return ""
            return f"Cannot check whether {node.name} has this project's data from Docker Compose: {error}"
        names = sorted(row.name for row in volumes if row.project == project and row.key in keys)
        if not names:
            return ""
        login = saved_login(node.id)
        docker_host = f"ssh://{login.destination}" if login else f"ssh://root@{node.address}"
        return (
            f'The Compose project "{project}" has Docker volumes on {node.name}: {", ".join(names)}. '
            "The stack starts without their data. To copy it in, run `docker compose stop` there, then "
            f"`DOCKER_HOST={shlex.quote(docker_host)} nomadpy up -copy-volumes` with the same options."
        )

    with ThreadPoolExecutor(MAX_NODES) as pool:
        return list(filter(None, pool.map(warning, nodes)))


def _compose_volumes(client: Client, node_id: str) -> list[ComposeVolume]:
    with contextlib.closing(Client(client.settings, answer_s=_TIMEOUT_S)) as own:
        return views(ComposeVolume, own.get("/v1/client/compose-volumes", {"node_id": node_id}))
