"""Keep this node's services registered in an external Consul agent.

Changes are sent immediately. A periodic resync compares Consul's list with ours, which restores what a restarted Consul agent lost
and removes what a crashed nomadpy agent left behind.
"""

import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from nomadpy.agent.consul.client import ConsulClient, ConsulUnavailableError
from nomadpy.agent.consul.definitions import check_id, owned_alloc, service_definition, service_id
from nomadpy.agent.consul.tokens import ConsulTokens, Workload
from nomadpy.agent.hooks.base import HookedAlloc
from nomadpy.agent.services.certificates import Credentials
from nomadpy.agent.services.checks import Check
from nomadpy.agent.services.mirror import MirroredService
from nomadpy.models.calls import ServiceRef
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import NomadError, PermissionDeniedError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier, wait_at_most

log = logs.get(__name__)

TICK_S = 1.0
RESYNC_S = 10.0
RETRY_S = 5.0
"""The delay after Consul rejected one service's request."""
_STATUSES = {"success": "passing", "warning": "warning"}


@dataclass
class _Instance:
    """registered: the definition that Consul has. confirmed: Consul has reported its checks as healthy."""

    subject: HookedAlloc
    entry: MirroredService
    definition: dict[str, Any]
    registered: dict[str, Any] | None = None
    confirmed: bool = False
    error: str = ""
    retry_s: float = 0.0
    sent: dict[str, tuple[str, float]] = field(default_factory=dict)
    """The last status and time of each TTL check's update."""


class Registrar:
    """A ServiceMirror for an external Consul."""

    def __init__(
        self,
        client: ConsulClient,
        tokens: ConsulTokens,
        credentials: Credentials,
        clock: Clock,
        *,
        auth_method: str,
        node_id: Callable[[], str],
        is_running: Callable[[str], bool],
    ) -> None:
        """is_running: whether an allocation is on this node and has not stopped."""
        self._client = client
        self._tokens = tokens
        self._credentials = credentials
        self._clock = clock
        self._auth_method = auth_method
        self._node_id = node_id
        self._is_running = is_running
        self._desired: dict[str, dict[str, _Instance]] = {}
        self._removed: dict[str, str] = {}
        """The allocation ID of each service to deregister."""
        self._unclaimed: set[str] = set()
        self._resync_s = 0.0
        self._outage = ""
        self._changes = ChangeNotifier()
        self._rounds = ChangeNotifier()

    def put(self, subject: HookedAlloc, services: list[MirroredService]) -> None:
        """See ServiceMirror."""
        alloc_id = subject.alloc.id
        before = self._desired.pop(alloc_id, {})
        now: dict[str, _Instance] = {}
        for entry in services:
            definition, name = service_definition(entry, self._node_id()), service_id(entry)
            instance = now[name] = (
                before.pop(name) if name in before else _Instance(subject, entry, definition)
            )
            instance.entry, instance.definition = entry, definition
            self._removed.pop(name, None)
        self._removed |= dict.fromkeys(before, alloc_id)
        if now:
            self._desired[alloc_id] = now
        if now or before:
            self._changes.beat()

    def awaited(self, alloc_id: str) -> str:
        """See ServiceMirror."""
        for instance in self._desired.get(alloc_id, {}).values():
            if not instance.confirmed:
                reason = instance.error or self._outage or "not passing there yet"
                return f'"{instance.entry.row.service_name} in Consul" ({reason})'
        return ""

    async def until_removed(self, alloc_id: str) -> None:
        """See ServiceMirror."""
        while alloc_id in self._removed.values() and not self._outage:
            await self._rounds.upcoming.wait()

    async def run(self) -> None:
        """Synchronize forever. Start it only after earlier allocations have been restored."""
        while True:
            upcoming = self._changes.upcoming
            try:
                await self._synchronize()
            except NomadError as error:
                self._note_outage(error.message)
                self._resync_s = 0.0
            else:
                self._note_outage("")
            self._rounds.beat()
            await wait_at_most(upcoming, TICK_S if self._desired or self._outage else RESYNC_S)

    async def deregister_all(self) -> None:
        """Remove every service, after `run` has stopped. Raises NomadError."""
        for alloc_id, instances in self._desired.items():
            self._removed |= dict.fromkeys(instances, alloc_id)
        await self._deregister()

    async def _synchronize(self) -> None:
        is_resync = self._clock.monotonic() >= self._resync_s
        if is_resync:
            self._resync_s = self._clock.monotonic() + RESYNC_S
            await self._resync()
        await self._deregister()
        for instance in list(self._instances()):
            # Logins can be slow, and a stopping task is waiting for its deregistration.
            await self._deregister()
            await self._maintain(instance)
        await self._confirm()
        if is_resync:
            pending = set(self._removed.values())
            await self._tokens.log_out(
                lambda alloc_id: alloc_id in pending or self._is_running(alloc_id)
            )

    def _instances(self) -> Iterator[_Instance]:
        for instances in self._desired.values():
            yield from instances.values()

    async def _resync(self) -> None:
        listed = (await self._client.request("GET", "agent/services")).value or {}
        desired = {instance.definition["ID"]: instance for instance in self._instances()}
        for name, instance in desired.items():
            if name not in listed:
                instance.registered = None
        unclaimed = {
            name: alloc_id
            for name, service in listed.items()
            if name not in desired and (alloc_id := owned_alloc(service, self._node_id()))
        }
        # A restored allocation has until the next resync to claim its services.
        self._removed |= {
            name: alloc_id
            for name, alloc_id in unclaimed.items()
            if name in self._unclaimed or not self._is_running(alloc_id)
        }
        self._unclaimed = set(unclaimed)

    async def _deregister(self) -> None:
        while self._removed:
            name = next(iter(self._removed))
            try:
                await self._client.request("PUT", f"agent/service/deregister/{name}")
            except ConsulUnavailableError:
                raise
            except NomadError as error:
                # If the service is still there, the next resync finds it.
                if error.status != 404:
                    log.warning(
                        "failed to deregister service from Consul", id=name, error=error.message
                    )
            self._removed.pop(name, None)
            self._rounds.beat()

    async def _maintain(self, instance: _Instance) -> None:
        alloc_id, name = instance.subject.alloc.id, instance.definition["ID"]
        is_wanted = self._desired.get(alloc_id, {}).get(name) is instance
        if not is_wanted or self._clock.monotonic() < instance.retry_s:
            return
        try:
            if instance.registered != instance.definition:
                await self._register(instance)
            for check in instance.entry.local_checks:
                await self._update_ttl(instance, check)
        except ConsulUnavailableError:
            raise
        except NomadError as error:
            instance.registered, instance.retry_s = None, self._clock.monotonic() + RETRY_S
            self._note_error(instance, error.message)
            if isinstance(error, PermissionDeniedError):
                await self._tokens.revalidate(self._workload(instance))
        else:
            instance.error = ""

    async def _register(self, instance: _Instance) -> None:
        definition = instance.definition
        await self._client.request(
            "PUT",
            "agent/service/register",
            query={"replace-existing-checks": "true"},
            body=definition,
            token=await self._tokens.get(self._workload(instance)),
        )
        instance.registered, instance.sent = definition, {}

    async def _update_ttl(self, instance: _Instance, check: Check) -> None:
        record, now_s = check.record, self._clock.monotonic()
        status = _STATUSES.get(record.status, "critical")
        last_status, last_s = instance.sent.get(check.spec.id, ("", 0.0))
        # Checks start over when this agent restarts, and Consul keeps the last result.
        if (
            check.is_resuming
            or record.status == "pending"
            or (status == last_status and now_s < last_s + check.spec.interval_s)
        ):
            return
        workload = self._workload(instance)
        await self._client.request(
            "PUT",
            f"agent/check/update/{check_id(check)}",
            body={"Status": status, "Output": record.outcome.output},
            token=self._tokens.cached(workload.alloc_id, workload.name),
        )
        instance.sent[check.spec.id] = (status, now_s)

    async def _confirm(self) -> None:
        """Let deployments proceed once Consul's own clients would be sent to the new instance."""
        waiting = [
            instance
            for instance in self._instances()
            if instance.registered and not instance.confirmed
        ]
        # Until our own checks pass, Consul's are unlikely to.
        waiting = [
            instance
            for instance in waiting
            if all(check.healthy for check in instance.entry.checks)
        ]
        statuses: dict[str, Any] = {}
        if any(instance.entry.checks for instance in waiting):
            statuses = (await self._client.request("GET", "agent/checks")).value or {}
        for instance in waiting:
            instance.confirmed = all(
                statuses.get(check_id(check), {}).get("Status") in ("passing", "warning")
                for check in instance.entry.checks
                if check.spec.decides_health
            )
            if instance.confirmed:
                instance.subject.look_again()

    def _workload(self, instance: _Instance) -> Workload:
        alloc, entry = instance.subject.alloc, instance.entry
        name = entry.row.service_name
        service = ServiceRef(
            name=entry.service.name, port_label=entry.service.port_label, interpolated_name=name
        )
        sign = functools.partial(self._credentials.service_identity, alloc, entry.task, service)
        return Workload(alloc.id, f"service_{name}", self._auth_method, sign)

    def _note_error(self, instance: _Instance, message: str) -> None:
        if instance.error != message:
            instance.error = message
            name = instance.entry.row.service_name
            instance.subject.say(
                f'Failed to register service "{name}" in Consul, retrying: {message}'
            )

    def _note_outage(self, message: str) -> None:
        if message and message != self._outage:
            log.warning("failed to synchronize services with Consul", error=message)
        elif self._outage and not message:
            log.info("services synchronized with Consul")
        self._outage = message
        for instance in self._instances() if message else ():
            if not instance.confirmed:
                self._note_error(instance, message)
