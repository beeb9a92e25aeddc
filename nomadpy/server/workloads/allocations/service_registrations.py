"""ServiceRegistration.*: service lookups, and service updates from clients.

`choose=<number>|<key>` selects a subset of instances by rendezvous hashing: the same key gets
the same subset, which changes little as instances come and go. The hash matches Nomad's, so
both return the same instances.
"""

import hashlib
import heapq
import itertools
from collections.abc import Callable, Iterator
from operator import itemgetter

import msgspec

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.envelope import ALL_NAMESPACES, Answer
from nomadpy.models.jobs.service import (
    WITHHELD_STATUSES,
    ServiceRegistration,
    ServiceRegistrationListStub,
    ServiceRegistrationStub,
)
from nomadpy.models.network.secret_tags import SECRET_TAGS_FORMAT
from nomadpy.rpc.authorization import namespace_of, require
from nomadpy.rpc.denials import reject_denied_service
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import service_registrations
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services, done
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.listing import STEP, Listing
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.reads.visibility import Visible, visible_to
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key
from nomadpy.state.tables import services as registered

TABLE = "services"
MAX_OF_ALLOCATION = 1000
"""The maximum number of registrations per allocation."""


class ServiceRegistrations:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        register = services.router.register
        register(service_registrations.LIST, self.list)
        register(service_registrations.GET_SERVICE, self.get_service)
        register(service_registrations.DELETE, self.delete)
        register(service_registrations.REPORT, self.report)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List service names and tags by namespace. Filters apply to the registrations."""
        visible = self._visible(context, request)
        # This list is not paginated.
        options = msgspec.structs.replace(request.options, per_page=0, next_token="")
        names = _Names()

        def read(snapshot: Snapshot) -> Listing[ServiceRegistration]:
            return Listing(
                visible.select(snapshot.services),
                options,
                token=lambda row: (row.namespace, row.id),
                row=_redacting(snapshot, context, names.add),
            )

        return await self._queries.page(
            context,
            service_registrations.LIST,
            request,
            (TABLE,),
            read,
            body_of=lambda _listing, _index: encode(names.stubs),
            then=names.sort(),
            version=self._core.log_format,
        )

    async def get_service(self, context: CallContext, request: calls.Read) -> Answer:
        """The instances of one service; flags: choose."""
        visible, name = self._visible(context, request), request.id
        requested = request.flags.get("choose", "")
        choice = Choice(requested) if requested else None
        handle_row: Callable[[ServiceRegistration], object] = choice.add if choice else encode

        def instances(snapshot: Snapshot) -> Span[ServiceRegistration]:
            if visible.namespace is not None:
                return snapshot.services_by_name(visible.namespace, name)
            return visible.select(snapshot.services).where(lambda row: row.service_name == name)

        def read(snapshot: Snapshot) -> Listing[ServiceRegistration]:
            return Listing(
                instances(snapshot).where(lambda row: row.status not in WITHHELD_STATUSES),
                request.options,
                token=lambda row: (row.namespace, row.id),
                row=_redacting(snapshot, context, handle_row),
            )

        watched: list[Key] | None = None
        if visible.namespace is not None:
            watched = [("by", TABLE, "name", (visible.namespace, name))]
        return await self._queries.page(
            context,
            service_registrations.GET_SERVICE,
            request,
            (TABLE,),
            read,
            body_of=(lambda _listing, _index: encode(choice.rows())) if choice else None,
            watched=watched,
            version=self._core.log_format,
        )

    async def delete(self, context: CallContext, request: calls.Write) -> Answer:
        """Delete one registration. A running task's client registers it again with its next report."""
        if row := self._core.snapshot().service(request.options.namespace, request.id):
            reject_denied_service(context.principal.rights, row.namespace, row.service_name)
        await self._core.propose(
            commands.ServiceDelete(namespace=request.options.namespace, id=request.id),
            request_id=request.options.request_id,
        )
        return done()

    async def report(self, _: CallContext, request: calls.ServiceReport) -> calls.ServiceReported:
        """Store a client's registrations. Nothing is written if they are unchanged."""
        core = self._core
        node = known_node(core.snapshot(), request.node_id, request.secret_id)
        for alloc_id, rows in request.services.items():
            if len(rows) > MAX_OF_ALLOCATION:
                raise InvalidRequestError(
                    f"allocation {alloc_id} has {len(rows)} services; the limit is "
                    f"{MAX_OF_ALLOCATION}"
                )
        if any(
            registered.differences(core.snapshot(), node.id, request.services, whole=request.whole)
        ):
            await core.propose(
                commands.ServiceReport(
                    node_id=node.id, services=request.services, whole=request.whole
                )
            )
        snapshot = core.snapshot()
        if (snapshot.node(node.id) or node).status in registered.SILENT:
            return calls.ServiceReported(mark=registered.NOT_STORED)
        return calls.ServiceReported(mark=registered.mark_of(snapshot, node.id))

    def _visible(self, context: CallContext, request: calls.Read) -> Visible:
        """Callers need read-job. Tasks do not in their own namespace, nor in any other unless lookups are restricted."""
        namespace, principal = namespace_of(request), context.principal
        is_task = principal.kind == "workload"
        task_namespace = (principal.claims or {}).get("nomad_namespace") if is_task else None
        if namespace == ALL_NAMESPACES:
            granted = visible_to(context, request.options)
            if not is_task:
                return granted
            return Visible(None, lambda row: row.namespace == task_namespace or granted.shows(row))
        exempt = is_task and (
            namespace == task_namespace or not self._core.settings.restrict_service_lookups
        )
        if not exempt:
            require(context.needs, principal.rights, namespace)
        return Visible(namespace)


def _redacting(
    snapshot: Snapshot, context: CallContext, handle_row: Callable[[ServiceRegistration], object]
) -> Callable[[ServiceRegistration], object]:
    """Return a function that hands on each registration as the caller may see it."""
    if context.principal.rights.management or snapshot.log_format() < SECRET_TAGS_FORMAT:
        return handle_row
    view = SecretsView(context.principal.rights)
    return lambda row: handle_row(view.service(row))


# -- pure -------------------------------------------------------------------------------------------------


class _Names:
    """Service names by namespace, each with the combined tags of its instances."""

    def __init__(self) -> None:
        self._tags: dict[str, dict[str, dict[str, None]]] = {}
        self.stubs: list[ServiceRegistrationListStub] = []

    def add(self, row: ServiceRegistration) -> None:
        tags = self._tags.setdefault(row.namespace, {}).setdefault(row.service_name, {})
        tags.update(dict.fromkeys(row.tags or ()))

    def sort(self) -> Iterator[None]:
        """Fill `stubs` in steps, when all instances are added."""
        counter = itertools.count(1)
        for namespace in sorted(self._tags):
            tags, services = self._tags.pop(namespace), []
            for name in sorted(tags):
                services.append(
                    ServiceRegistrationStub(service_name=name, tags=list(tags.pop(name)))
                )
                if next(counter) % STEP == 0:
                    yield None
            self.stubs.append(ServiceRegistrationListStub(namespace=namespace, services=services))


class Choice:
    """Selects the instances for a key from those added so far."""

    def __init__(self, text: str) -> None:
        """text: the value of `choose`. Raises InvalidRequestError."""
        number, _, self._key = text.partition("|")
        if not self._key or not number.isascii() or not number.isdigit() or len(number) > 9:
            raise InvalidRequestError(
                "failed to choose services: Parameter for choose must be in form '<number>|<key>'"
            )
        self._number = int(number)
        self._ranked: list[tuple[bytes, ServiceRegistration]] = []

    def add(self, row: ServiceRegistration) -> None:
        """Consider one more instance."""
        self._ranked.append((_rank(row, self._key), row))

    def rows(self) -> list[ServiceRegistration]:
        """Return the selected instances in rank order."""
        return [row for _, row in heapq.nsmallest(self._number, self._ranked, key=itemgetter(0))]


def _rank(row: ServiceRegistration, key: str) -> bytes:
    parts = (
        row.alloc_id,
        row.id,
        row.namespace,
        row.address,
        row.service_name,
        *(row.tags or ()),
        key,
    )
    data = row.port.to_bytes(8, "big") + "".join(parts).encode()
    return hashlib.md5(data, usedforsecurity=False).digest()
