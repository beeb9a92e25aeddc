"""Give the node's DNS server to Docker tasks outside bridge mode, so that they resolve `.consul` names too."""

import asyncio
from collections.abc import Callable

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, TaskHook
from nomadpy.agent.proxy.controller.local_allocations import Residents

_GATEWAY_MODES = ("", "bridge", "default", "host")
"""Docker's network modes from which its default bridge is reachable. A macvlan network, for one, cannot reach its own host."""


class ContainerDnsHook(TaskHook):
    """Used only on nodes that answer `.consul` names."""

    name = "container-dns"

    def __init__(self, residents: Residents, gateways: Callable[[], list[str]]) -> None:
        """gateways: the host's addresses on Docker's default bridge; may block."""
        self._residents = residents
        self._gateways = gateways

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        if not _needs_name_server(subject):
            return Prepared()
        gateways = await asyncio.to_thread(self._gateways)
        if not gateways:
            # Docker runs elsewhere, or without its default bridge.
            return Prepared()
        await self._residents.until_names_for_containers()
        dns_server = self._residents.name_server(gateways)
        if not dns_server:
            subject.say(
                "Names in the consul domain will not resolve: the node's DNS server is not listening on Docker's bridge"
            )
        return Prepared(name_server=dns_server)

    async def run(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook. After an agent restart, the server must stay up for the running container."""
        if _needs_name_server(subject):
            self._residents.want_names_for_containers()


def _needs_name_server(subject: HookedTask) -> bool:
    config = subject.task.config or {}
    mode = config.get("network_mode") or ""
    in_group_network = subject.alloc_network is not None and not mode
    return (
        subject.task.driver == "docker"
        and mode in _GATEWAY_MODES
        and not in_group_network
        and not config.get("dns_servers")
    )
