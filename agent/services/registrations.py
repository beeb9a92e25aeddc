"""Build an allocation's service registrations and report them to the servers.

The client reports all of an allocation's registrations together. Each heartbeat response has a digest of the
servers' copy (nomadpy/state/tables/services.py), and the client resends if it differs. This recovers from server outages,
a node being marked down, and snapshot restores.
"""

import asyncio
from collections.abc import Callable

import msgspec

from nomadpy.agent.services.addresses import Place, address_of
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.agent.task_env import TaskEnvironment
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import ServiceReport
from nomadpy.models.consul.catalog import CheckState, ServiceDetails, TaggedAddress
from nomadpy.models.jobs.service import ReportedService, Service
from nomadpy.models.network.ingress import has_routing_tags
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import service_registrations
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier

log = logs.get(__name__)

GATHER_S = 0.1
"""How long changes are batched before they are reported."""
_FIRST_GATHER_S = 0.02
"""The same after a quiet period. It usually covers a new instance's first check."""
_CALL_TIMEOUT_S = 10.0
_NO_DETAILS = ServiceDetails()
_EMPTY_MARK = "0.0"
"""The mark of a node without registrations."""


def registration_of(
    alloc: Allocation, owner: str, service: Service, environment: TaskEnvironment, place: Place
) -> ReportedService:
    """One service as it is registered. owner: the task's name, or `group-NAME`. Raises AddressError."""
    resolve = environment.resolve
    name, port = resolve(service.name), resolve(service.port_label)
    status = alloc.deployment_status
    canary = status is not None and status.canary
    tags = (canary and service.canary_tags) or service.tags
    meta = (canary and service.canary_meta) or service.meta
    address, number = address_of(
        place,
        mode=_address_mode(service, port, place),
        address=resolve(service.address),
        port=port,
    )
    return ReportedService(
        id=f"_nomad-task-{alloc.id}-{owner}-{name}-{port}",
        service_name=name,
        namespace=alloc.namespace,
        alloc_id=alloc.id,
        tags=[resolve(tag) for tag in tags or ()],
        address=address,
        port=number,
        provider=service.provider,
        details=ServiceDetails(
            kind=service.kind,
            meta={resolve(key): resolve(value) for key, value in (meta or {}).items()},
            tagged_addresses={
                resolve(tag): _tagged_address(resolve(value), number)
                for tag, value in (service.tagged_addresses or {}).items()
            },
            passing_weight=service.weights.passing if service.weights else 1,
            warning_weight=service.weights.warning if service.weights else 1,
            enable_tag_override=service.enable_tag_override,
        ),
    )


def _address_mode(service: Service, port: str, location: Place) -> str:
    """In a group network, an exposed port that is not mapped exists only at the allocation's own address."""
    is_exposed = service.ingress or service.proxy or has_routing_tags(service.tags)
    if (
        not is_exposed
        or service.meshed
        or service.address
        or service.address_mode not in ("", "auto")
    ):
        return service.address_mode
    is_mapped = any(port in (mapping.label, str(mapping.value)) for mapping in location.ports)
    return (
        "alloc"
        if port and not is_mapped and location.network and location.network.address
        else service.address_mode
    )


def _tagged_address(text: str, default_port: int) -> TaggedAddress:
    """Parse HOST, HOST:PORT or [HOST]:PORT."""
    host, _, port = text.rpartition(":")
    if port.isascii() and port.isdigit() and len(port) < 6 and (":" not in host or "]" in host):
        return TaggedAddress(address=host.strip("[]"), port=int(port))
    return TaggedAddress(address=text.strip("[]"), port=default_port)


class ServiceReports:
    """The service registrations that this node reports to the servers."""

    def __init__(
        self,
        caller: Caller,
        proof: Callable[[], NodeProof],
        entropy: Entropy,
        *,
        registered: asyncio.Event,
        settled: Callable[[], bool],
    ) -> None:
        """registered: set once the node is registered.

        settled: whether all earlier allocations have been restored. Until then, one that has not reported may still
        have services.
        """
        self._caller = caller
        self._proof = proof
        self._entropy = entropy
        self._registered = registered
        self._settled = settled
        self._desired: dict[str, list[ReportedService]] = {}
        self._unreported: set[str] = set()
        self._in_flight: set[str] = set()
        self._report_all = False
        self._compared = False
        self._mark = _EMPTY_MARK
        self._changes = ChangeNotifier()
        self._runs = False
        self._restoring = True
        self._held: dict[str, list[str]] = {}

    def put(self, alloc_id: str, rows: list[ReportedService], *, is_resuming: bool = False) -> None:
        """Replace an allocation's registrations.

        Checks start over as pending when the agent restarts. Reporting that would take healthy instances out of every
        proxy, so the servers keep the previous status until the checks of a restored allocation have a result.

        is_resuming: some have yet to run. Even a failure waits for them, because it is reported with all the other
        services, and it can be normal: a database's primary always fails the check of its replica service.
        """
        ids = [row.id for row in rows]
        statuses = {row.status for row in rows}
        held = self._held.pop(alloc_id, None)
        restored = self._restoring and alloc_id not in self._desired
        self._note_settled()
        is_undecided = is_resuming or ("pending" in statuses and "failure" not in statuses)
        if (restored or held == ids) and is_undecided:
            self._held[alloc_id] = ids
        elif held is not None or self._desired.get(alloc_id, []) != rows:
            self._desired[alloc_id] = rows
            self._unreported.add(alloc_id)
            self._changes.beat()

    def release(self, alloc_id: str) -> None:
        """Report an allocation's next registrations even if they are pending, because one of its tasks is stopping."""
        if self._held.pop(alloc_id, None) is not None:
            self._desired[alloc_id] = []
            self._unreported.add(alloc_id)
            self._changes.beat()

    def _note_settled(self) -> None:
        self._restoring = self._restoring and not self._settled()

    def hear(self, mark: str) -> None:
        """Compare the mark of a heartbeat's reply with that of the last report; an empty mark is ignored."""
        self._note_settled()
        if not mark or self._unreported or self._in_flight or self._held or not self._settled():
            return
        # Only the servers know what an earlier agent process reported, so the first report compares everything.
        if mark != self._mark or (mark != _EMPTY_MARK and not self._compared):
            self._report_all = True
            self._changes.beat()

    async def until_known(self, alloc_id: str) -> None:
        """Wait until the servers have an allocation's latest registrations. Returns immediately if `run` has exited."""
        while self._runs:
            upcoming = self._changes.upcoming
            if alloc_id not in self._unreported and alloc_id not in self._in_flight:
                return
            await upcoming.wait()

    async def run(self) -> None:
        """Report forever."""
        await self._registered.wait()
        self._note_settled()
        backoff = Backoff(self._entropy)
        loop = asyncio.get_running_loop()
        self._runs = True
        try:
            while True:
                upcoming = self._changes.upcoming
                idle_since_s = loop.time()
                if not self._unreported and not self._report_all:
                    await upcoming.wait()
                await asyncio.sleep(max(idle_since_s + GATHER_S - loop.time(), _FIRST_GATHER_S))
                if await self._report():
                    backoff.reset()
                else:
                    await asyncio.sleep(backoff.next_s())
        finally:
            self._runs = False

    async def _report(self) -> bool:
        """Send pending changes and return whether the servers accepted them."""
        report_all, self._report_all = self._report_all, False
        self._in_flight = set(self._desired) if report_all else self._unreported
        self._unreported = set()
        proof = self._proof()
        request = ServiceReport(
            node_id=proof.node_id,
            secret_id=proof.secret_id,
            services={alloc_id: self._desired[alloc_id] for alloc_id in sorted(self._in_flight)},
            whole=report_all,
        )
        try:
            reply = await self._caller.call(
                service_registrations.REPORT, request, timeout_s=_CALL_TIMEOUT_S
            )
        except NomadError as error:
            log.warning("failed to report services", error=error.message)
            self._unreported |= self._in_flight
            self._report_all = self._report_all or report_all
            return False
        else:
            self._mark = reply.mark or _EMPTY_MARK
            self._compared = self._compared or report_all
            for alloc_id, rows in request.services.items():
                if not rows and self._desired[alloc_id] is rows:
                    del self._desired[alloc_id]
            return True
        finally:
            self._in_flight = set()
            self._changes.beat()


def with_status(row: ReportedService, statuses: list[str]) -> ReportedService:
    """Return the registration with the combined status of its checks."""
    worst = next((status for status in ("failure", "pending") if status in statuses), "")
    return msgspec.structs.replace(row, status=worst)


def with_checks(row: ReportedService, checks: list[CheckState]) -> ReportedService:
    """Return the registration with its checks as Consul's view shows them. Uninformative details are omitted."""
    details = msgspec.structs.replace(row.details or _NO_DETAILS, checks=checks)
    return msgspec.structs.replace(row, details=None if details == _NO_DETAILS else details)
