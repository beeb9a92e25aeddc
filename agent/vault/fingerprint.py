"""Publish a Vault cluster's `vault.*` node attributes."""

import asyncio
from collections.abc import Callable

import msgspec

from nomadpy.agent.vault.client import Request, Transport
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.jobspec.vault_paths import attribute
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

INTERVAL_S = 60.0
RETRY_S = 15.0
BUILTIN_VERSION = "1.0.0"
"""Jobs exported from Nomad have a constraint that requires Vault 0.6.1 or later."""
_HEALTH = Request("GET", "sys/seal-status")


class _Health(msgspec.Struct, frozen=True):
    version: str
    sealed: bool = False
    initialized: bool = True
    cluster_id: str = ""
    cluster_name: str = ""


def initial_attributes(cluster: VaultCluster) -> dict[str, str]:
    """Return what is known without contacting Vault."""
    values = {"accessible": "false", "external": "true"}
    if cluster.builtin:
        values = {"accessible": "true", "builtin": "true", "version": BUILTIN_VERSION}
        values |= {
            f"kv_v{version}.{mount}": "true" for mount, version in cluster.kv_versions.items()
        }
    return {attribute(cluster.name, name): value for name, value in values.items()}


async def keep_attributes(
    cluster: VaultCluster, transport: Transport, publish: Callable[[dict[str, str]], None]
) -> None:
    """Poll Vault's health forever. An outage removes no attribute, so it does not make the node infeasible."""
    attributes = initial_attributes(cluster)
    last_problem = ""
    while True:
        health, problem = await _health(transport)
        values = {"accessible": "false" if problem else "true"}
        if health is not None:
            values |= {
                "version": health.version.removeprefix("Vault "),
                "cluster_id": health.cluster_id,
                "cluster_name": health.cluster_name,
            }
        attributes = attributes | {
            attribute(cluster.name, k): v[:128] for k, v in values.items() if v
        }
        publish(attributes)
        if problem and problem != last_problem:
            log.warning("Vault is unavailable", cluster=cluster.name, error=problem)
        elif last_problem and not problem:
            log.info("Vault is available", cluster=cluster.name)
        last_problem = problem
        await asyncio.sleep(RETRY_S if problem else INTERVAL_S)


async def _health(transport: Transport) -> tuple[_Health | None, str]:
    """Return Vault's status if it responds, and why it is unavailable or ""."""
    try:
        status, body = await transport.send(_HEALTH)
    except NomadError as cause:
        return None, cause.message
    try:
        health = msgspec.json.decode(body, type=_Health)
    except ValueError, RecursionError:
        return None, f"sys/seal-status returned {status} and not Vault's status"
    if not health.initialized:
        return health, "Vault is not initialized"
    return health, "Vault is sealed" if health.sealed else ""
