"""Hold back an allocation's tasks until outsiders cannot reach its private ports, and its tasks cannot reach cloud metadata."""

import asyncio
from collections.abc import Callable, Collection

from nomadpy.agent import task_env
from nomadpy.agent.hooks.base import AllocHook, HookedAlloc, HookState, Prepared, SetupError
from nomadpy.agent.network.alloc_networks import Record, addresses
from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.agent.perimeter.guard import PerimeterGuard
from nomadpy.agent.perimeter.rules import host_block
from nomadpy.config.client_options import METADATA_ALLOWED
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.network import perimeter
from nomadpy.models.network.addresses import is_within
from nomadpy.models.network.perimeter import ClosedPort
from nomadpy.models.network.policy import EVERYONE, Profile
from nomadpy.models.network.service_tags import PRIVATE_PORTS_KEY, PUBLIC_PORTS_KEY
from nomadpy.runtime.errors import NomadError

_CONTAINERS = ("docker", "podman")
_DEFAULT_SUBNET = NetworkSettings().subnet


class PerimeterHook(AllocHook):
    """Runs after the network hook."""

    name = "perimeter"

    def __init__(
        self,
        guard: PerimeterGuard,
        network_of: Callable[[str], Record | None],
        node_address: Callable[[], str],
        metadata_allowed: Collection[str] = (),
    ) -> None:
        """metadata_allowed: the client option `network.metadata_allow`."""
        self._metadata_allowed = frozenset(metadata_allowed)
        self._guard = guard
        self._network_of = network_of
        self._node_address = node_address

    async def prepare(self, subject: HookedAlloc, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        alloc = subject.alloc
        group = task_env.group_of(alloc)
        modes = {network.mode for network in group.networks or ()}
        is_local = is_within("127.0.0.0/8", self._node_address())
        # The host forwards the traffic of every network but its own.
        is_forwarded = modes - {"", "host", "none"} or any(
            task.driver in _CONTAINERS
            and (task.config or {}).get("network_mode") not in ("host", "none")
            for task in group.tasks or ()
        )
        blocks_metadata = (
            bool(is_forwarded) and not is_local and EVERYONE not in self._metadata_allowed
        )
        is_bridged = "bridge" in modes
        if not is_bridged and not blocks_metadata and not ports_of(alloc):
            return Prepared()
        closed = await self._closed_ports(subject) if ports_of(alloc) else ()
        record = await asyncio.to_thread(self._network_of, alloc.id) if is_bridged else None
        if blocks_metadata:
            self._guard.close_metadata(alloc.id, self._granted(subject, record))
        if record is not None and (record.routed or not is_local):
            is_private = bool(
                any(port.reason != perimeter.BY_DEFAULT for port in closed)
                or owning_stack(alloc.job) is not None
            )
            cidrs = _closed_networks(record, is_private=is_private)
            self._guard.close_networks(alloc.id, cidrs, record.routed)
        if await self._guard.apply() or not (closed or blocks_metadata):
            return Prepared()
        if not closed:
            raise SetupError(
                f"Its tasks could read the host's cloud credentials. {self._guard.problem}. Run the agent as root with "
                f'nftables installed, or if the host has none, set the client option "{METADATA_ALLOWED.name}" to "*"',
                recoverable=True,
            )
        port = closed[0]
        message = (
            f'Port "{port.label}" must be private, because {port.reason}. {self._guard.problem}. '
            f"Run the agent as root with nftables installed, or {_override(port)}"
        )
        if not is_local:
            raise SetupError(message, recoverable=True)
        # A development agent assigns ports on loopback, so only a task that binds another address is exposed.
        subject.say(message)
        return Prepared()

    async def stop(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook. Its ports open once the allocation has ended."""
        await self._guard.open_networks(subject.alloc.id)

    def _granted(self, subject: HookedAlloc, record: Record | None) -> list[str]:
        """Return the allocation's addresses if it may reach the metadata services."""
        alloc = subject.alloc
        job_id = (alloc.job.parent_id if alloc.job else "") or alloc.job_id
        if self._metadata_allowed.isdisjoint(Profile(namespace=alloc.namespace, job=job_id).names):
            return []
        if record is None:
            subject.say(
                f'Cloud metadata stays blocked, because {METADATA_ALLOWED.name} applies only to a group with network {{ mode = "bridge" }}'
            )
            return []
        return [host_block(address) for address in addresses(record)]

    async def _closed_ports(self, subject: HookedAlloc) -> tuple[ClosedPort, ...]:
        group = task_env.group_of(subject.alloc)
        may_be_private = perimeter.may_have_private_ports(group)
        try:
            closed = await self._guard.closed_ports(
                subject.alloc.id,
                may_be_private=may_be_private,
                has_dynamic=bool(perimeter.dynamic_labels(group)),
                resumed=subject.resumed,
            )
        except NomadError as error:
            raise SetupError(
                f"cannot tell which ports must be private: {error.message}", recoverable=True
            ) from error
        if closed is None:
            raise SetupError("the servers no longer run this allocation", recoverable=True)
        return closed


def _closed_networks(record: Record, *, is_private: bool) -> list[str]:
    """An operator may route a custom bridge subnet on purpose, so only private allocations are closed there."""
    if record.routed:
        return record.subnets
    own = [host_block(address) for address in addresses(record)] if is_private else []
    return [*own, *(subnet for subnet in record.subnets if subnet == _DEFAULT_SUBNET)]


def _override(port: ClosedPort) -> str:
    if port.reason in (perimeter.BY_SETTING, perimeter.BY_DEFAULT):
        return f"open dynamic ports with `nomadpy cluster set {perimeter.DYNAMIC_PORTS_SETTING}={perimeter.ALL}`"
    if port.reason == perimeter.UNPUBLISHED:
        return f"open the port by removing it from {PRIVATE_PORTS_KEY} in the group's meta block"
    return f'open the port with meta {{ {PUBLIC_PORTS_KEY} = "{port.label}" }} in the group'
