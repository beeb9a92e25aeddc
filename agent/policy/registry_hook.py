"""Reject images whose registry is an allocation that the task may not connect to.

The container engine pulls from the host's network, so the kernel's policy rules do not apply to it.
"""

import asyncio
import socket
from collections.abc import Callable
from urllib.parse import urlsplit

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.policy.view import View
from nomadpy.config.interfaces import host_ip_addresses
from nomadpy.models.network.addresses import destination_of, is_host_local, is_within
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.models.network.policy import Profile, may_connect
from nomadpy.runtime import logs

log = logs.get(__name__)

_LOOKUP_S = 5.0


class RegistryHook(TaskHook):
    """Applies to containers in the cluster network."""

    name = "registry-policy"

    def __init__(self, policy: Callable[[], tuple[ClusterNetwork | None, View]]) -> None:
        self._policy = policy

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        (config, view), network = self._policy(), subject.alloc_network
        source = view.endpoints.get(network.status.address) if network else None
        if config is None or source is None or subject.task.driver not in ("docker", "podman"):
            return Prepared()
        environment = await subject.environment()
        registry = _registry(environment.resolve(str((subject.task.config or {}).get("image", ""))))
        if registry is None:
            return Prepared()
        host, port = registry
        for address in await _addresses(host, config.cidr):
            if _is_blocked(config, view, source.profile, address, port):
                raise SetupError(
                    f"network policy blocks the image registry {host}:{port}: add "
                    f'"{source.profile.names[0]}" to allow_from in the job that runs it',
                    recoverable=True,
                )
        return Prepared()


def _registry(image: str) -> tuple[str, int] | None:
    """Return the host and port of a registry that has an IP address or a port. Public registries cost no DNS lookup."""
    netloc, slash, _ = image.rpartition("://")[2].partition("/")
    try:
        url = urlsplit(f"//{netloc}")
        host, port = url.hostname or "", url.port
    except ValueError:
        return None
    return (host, port or 443) if slash and (port or destination_of(host)) else None


async def _addresses(host: str, cidr: str) -> list[str]:
    try:
        async with asyncio.timeout(_LOOKUP_S):
            rows = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, ValueError) as error:
        # A cached image must still start while DNS is down.
        log.warning("cannot check image registry against policy", host=host, error=str(error))
        return []
    addresses = [str(destination_of(str(row[4][0]))) for row in rows]
    host_ips = await asyncio.to_thread(host_ip_addresses)
    is_local = any(ip in host_ips or is_host_local(ip) for ip in addresses)
    # A mapped port accepts connections at each of the host's addresses.
    return addresses + [ip for ip in host_ips if not is_within(cidr, ip)] if is_local else addresses


def _is_blocked(
    config: ClusterNetwork, view: View, source: Profile, address: str, port: int
) -> bool:
    if any(row.blocks(source, address, port) for row in view.closed):
        return True
    if owner := view.endpoints.get(address):
        return not may_connect(source, owner.profile, isolated=view.isolated)
    # With isolated namespaces, the view has every allocation that the task may connect to.
    return view.isolated and is_within(config.cidr, address)
