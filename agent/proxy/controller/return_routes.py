"""Prepare allocation networks for proxy connections that carry the client's address."""

import asyncio

from nomadpy.agent.overlay.host import OverlayError, find, run
from nomadpy.agent.proxy.sockets.namespace_sockets import MARK
from nomadpy.agent.proxy.table import LocalInstance, Resident
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.runtime import logs

log = logs.get(__name__)

_RETRY_S = 60.0
_RULE_PRIORITY = "50"
_CHAIN = "ip nomadpy_proxy output"
_RULES = (
    "add table ip nomadpy_proxy",
    f"add chain {_CHAIN} {{ type route hook output priority mangle; }}",
    f"flush chain {_CHAIN}",
    f"add rule {_CHAIN} meta mark {MARK} ct mark set {MARK}",
    f"add rule {_CHAIN} ct mark {MARK} meta mark set {MARK}",
)


class ReturnRoutes:
    """Follows the service table, because an in-place update can publish a running allocation's port."""

    def __init__(self) -> None:
        self._ready: set[tuple[str, int]] = set()
        self._retry_at_s: dict[tuple[str, int], float] = {}

    async def prepare(
        self, services: list[ProxiedService], residents: list[Resident]
    ) -> dict[str, LocalInstance]:
        """Return the instances that can be shown their clients' addresses, by ID."""
        networks = {(resident.inside, resident.made) for resident in residents}
        self._ready &= networks
        self._retry_at_s = {key: at for key, at in self._retry_at_s.items() if key in networks}
        by_alloc = {resident.alloc_id: resident for resident in residents}
        prepared = {}
        for service in services:
            for instance in service.instances if service.preserves_client else ():
                resident = by_alloc.get(instance.alloc_id)
                local = resident and _local_instance(instance, resident)
                if resident and local and await self._ensure(resident):
                    prepared[instance.id] = local
        return prepared

    async def _ensure(self, resident: Resident) -> bool:
        network, now_s = (resident.inside, resident.made), asyncio.get_running_loop().time()
        if network not in self._ready and now_s >= self._retry_at_s.get(network, now_s):
            try:
                await asyncio.to_thread(_install, resident.inside)
                self._ready.add(network)
            except OverlayError as error:
                self._retry_at_s[network] = now_s + _RETRY_S
                log.warning(
                    "cannot pass client addresses to an allocation",
                    alloc_id=resident.alloc_id,
                    error=error.message,
                )
        return network in self._ready


def _local_instance(instance: ProxiedInstance, resident: Resident) -> LocalInstance | None:
    address = next((address for address in resident.addresses if ":" not in address), "")
    mapped = resident.mapped_ports.get(f"{instance.address}:{instance.port}", 0)
    port = instance.port if instance.address == address else mapped
    # A connection from inside the namespace would bypass the firewall rule behind an `allow` list.
    if not address or not port or port in resident.ports.values():
        return None
    return LocalInstance(resident.inside, address, port)


def _install(namespace_path: str) -> None:
    """Deliver the replies of marked connections locally. The rules disappear with the namespace."""

    def inside(program: str, *words: str) -> str:
        return run("nsenter", f"--net={namespace_path}", find(program), *words)

    table = str(MARK)
    inside("nft", "; ".join(_RULES))
    inside("ip", "route", "replace", "local", "default", "dev", "lo", "table", table)
    if f"lookup {table}" not in inside("ip", "rule", "list"):
        inside("ip", "rule", "add", "priority", _RULE_PRIORITY, "fwmark", table, "table", table)
