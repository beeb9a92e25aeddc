"""Catalog.* writes: external services, nodes and checks, and maintenance mode."""

from msgspec.structs import replace

from nomadpy.acl.compiled import service_place
from nomadpy.acl.missing_permission import service_refusal
from nomadpy.acl.workload import WorkloadRights
from nomadpy.feature_state.catalog import claims, external, nodes
from nomadpy.feature_state.catalog.commands import (
    CatalogCheckUpdate,
    CatalogDeregister,
    CatalogRegister,
)
from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.consul.catalog import (
    ALL_TENANTS,
    CLUSTER_SERVICES,
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE,
    CheckState,
    NodeEntry,
    Registration,
    Removal,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import all_services
from nomadpy.models.nodes.proxy import DEFAULT_DATACENTER
from nomadpy.rpc.authorization import namespace_of, require
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import catalog
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.integrations.catalog import requests
from nomadpy.server.integrations.catalog.check_timers import CheckTimers
from nomadpy.server.kernel.endpoint_base import Services, commit, done, written

log = logs.get(__name__)


class CatalogWrites:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._members = services.members
        self._timers = CheckTimers(services.core)
        services.duties.add(self._timers)
        register = services.router.register
        register(catalog.REGISTER, self.register)
        register(catalog.DEREGISTER, self.deregister)
        register(catalog.REGISTER_SERVICE, self.register_service)
        register(catalog.DEREGISTER_SERVICE, self.deregister_service)
        register(catalog.REGISTER_CHECK, self.register_check)
        register(catalog.DEREGISTER_CHECK, self.deregister_check)
        register(catalog.UPDATE_CHECK, self.update_check)
        register(catalog.SERVICE_MAINTENANCE, self.service_maintenance)
        register(catalog.NODE_MAINTENANCE, self.node_maintenance)

    async def register(self, context: CallContext, request: calls.CatalogWrite) -> Answer:
        """Register a node, a service and checks directly in the catalog."""
        namespace = await self._begin(request)
        change, skip_node = requests.catalog_registration(
            request.body, namespace, self._core.settings.datacenter
        )
        snapshot = self._core.snapshot()
        exists = nodes.node_entry(snapshot, namespace, change.node) is not None
        if nodes.client_node(snapshot, change.node) is not None or (skip_node and exists):
            change = replace(change, entry=None)
        await self._register(context, request, change)
        if change.entry and not exists and not self._has_datacenter(change.entry.datacenter):
            # Consul rejects this, but released versions accepted it.
            log.warning(
                "external node is in a datacenter without agents, so queries with that dc fail",
                node=change.node,
                namespace=namespace,
                datacenter=change.entry.datacenter,
            )
        return written(True)

    async def deregister(self, context: CallContext, request: calls.CatalogWrite) -> Answer:
        """Remove a node, a service or a check from the catalog."""
        namespace = await self._begin(request)
        await self._remove(context, request, requests.catalog_removal(request.body, namespace))
        return written(True)

    async def register_service(self, context: CallContext, request: calls.CatalogWrite) -> Answer:
        """Register a service on the agent's node."""
        namespace = await self._begin(request)
        change = requests.service_registration(request.body, namespace, request.node)
        replaces = request.flags.get("replace-existing-checks", "false") in ("", "true")
        return await self._register(context, request, replace(change, replace_checks=replaces))

    async def deregister_service(self, context: CallContext, request: calls.CatalogWrite) -> Answer:
        """Remove a service and its checks from the agent's node."""
        namespace = await self._begin(request)
        change = Removal(namespace=namespace, node=request.node, service_id=_id(request))
        return await self._remove(context, request, change)

    async def register_check(self, context: CallContext, request: calls.CatalogWrite) -> Answer:
        """Register a check on the agent's node."""
        namespace = await self._begin(request)
        change = requests.check_registration(request.body, namespace, request.node)
        return await self._register(context, request, change)

    async def deregister_check(self, context: CallContext, request: calls.CatalogWrite) -> Answer:
        """Remove a check from the agent's node."""
        namespace = await self._begin(request)
        change = Removal(namespace=namespace, node=request.node, check_id=_id(request))
        return await self._remove(context, request, change)

    async def update_check(self, context: CallContext, request: calls.CatalogWrite) -> Answer:
        """Restart a check's TTL. The log is written only if the status or the output changed."""
        namespace, node, check_id = await self._begin(request), request.node, _id(request)
        self._require_writer(context, namespace)
        status, output = requests.check_update(request.body, request.flags)
        snapshot = self._core.snapshot()
        check, service_id = external.known_check(snapshot, namespace, node, check_id)
        names = [external.name_of(snapshot, namespace, node, service_id)]
        self._authorize(context, namespace, names)
        if not check.ttl_s:
            raise InvalidRequestError(f'CheckID "{check_id}" does not have associated TTL')
        if not self._timers.renew(namespace, node, replace(check, status=status, output=output)):
            return done()
        command = CatalogCheckUpdate(
            namespace=namespace,
            node=node,
            check_id=check_id,
            status=status,
            output=output,
            permitted=names,
        )
        return await commit(self._core, command, request.options)

    async def service_maintenance(
        self, context: CallContext, request: calls.CatalogWrite
    ) -> Answer:
        """Take an external service out of rotation, or put it back."""
        namespace, node, service_id = await self._begin(request), request.node, _id(request)
        self._require_writer(context, namespace)
        check_id = SERVICE_MAINTENANCE + service_id
        check = _maintenance(request, check_id, "service")
        name = external.name_of(self._core.snapshot(), namespace, node, service_id)
        self._authorize(context, namespace, [name])
        if check is None:
            removal = Removal(namespace=namespace, node=node, check_id=check_id)
            return await self._remove(context, request, removal)
        change = Registration(namespace=namespace, node=node, checks=[(service_id, check)])
        return await self._register(context, request, change)

    async def node_maintenance(self, context: CallContext, request: calls.CatalogWrite) -> Answer:
        """Take every namespace's services on the agent's node out of Consul's view of healthy ones, or put them back."""
        require(("node:write",), context.principal.rights)
        await self._begin(request)
        node, permitted = request.node, [external.ANY_NAME]
        check = _maintenance(request, NODE_MAINTENANCE, "node")
        command: commands.Command
        if check is not None:
            change = Registration(namespace=ALL_TENANTS, node=node, checks=[("", check)])
            command = CatalogRegister(change=change, permitted=permitted)
        else:
            removal = Removal(namespace=ALL_TENANTS, node=node)
            command = CatalogDeregister(change=removal, permitted=permitted)
        return await commit(self._core, command, request.options)

    async def _begin(self, request: calls.CatalogWrite) -> str:
        """Return the namespace, once the state is current: handlers decide by it, and may answer without a write."""
        await self._queries.consistent()
        return namespace_of(request)

    async def _register(
        self, context: CallContext, request: calls.CatalogWrite, change: Registration
    ) -> Answer:
        snapshot, namespace = self._core.snapshot(), change.namespace
        self._require_writer(context, namespace, change.service.name if change.service else "")
        if change.service is not None and change.service.name.lower() in CLUSTER_SERVICES:
            raise InvalidRequestError(
                f'the service name "{change.service.name}" is reserved for agents; choose another'
            )
        if change.entry is None and nodes.client_node(snapshot, change.node) is None:
            if any(check.probe for _, check in change.checks):
                raise InvalidRequestError(
                    "only clients run HTTP and TCP checks; register with a client agent, or use a TTL check"
                )
            change = replace(change, entry=self._server_entry(change))
        names = external.affected_names(snapshot, change)
        self._authorize(context, namespace, names)
        command = CatalogRegister(change=change, permitted=names)
        response = await commit(self._core, command, request.options)
        name = change.service.name if change.service else ""
        if name and (rival := claims.older_rival(self._core.snapshot(), namespace, name)):
            # Consul's response has no place for a warning.
            log.warning(
                "service name resolves to an older claim outside its own namespace",
                service=name,
                namespace=namespace,
                claimed_by=rival,
            )
        return response

    async def _remove(
        self, context: CallContext, request: calls.CatalogWrite, change: Removal
    ) -> Answer:
        self._require_writer(context, change.namespace)
        if (change.service_id or change.check_id).startswith("_nomad-"):
            raise InvalidRequestError(
                "this service or check belongs to a job or an agent; stop or update the job instead"
            )
        try:
            names = external.affected_names(self._core.snapshot(), change)
        except NotFoundError:
            return done()
        self._authorize(context, change.namespace, names)
        command = CatalogDeregister(change=change, permitted=names)
        return await commit(self._core, command, request.options)

    def _has_datacenter(self, name: str) -> bool:
        return (
            name == DEFAULT_DATACENTER
            or any(member.hello.datacenter == name for member in self._members.all())
            or any(node.datacenter == name for node in self._core.snapshot().nodes())
        )

    def _server_entry(self, change: Registration) -> NodeEntry | None:
        """The state has no row for a server that is not a client, so its first registration adds one."""
        if nodes.node_entry(self._core.snapshot(), change.namespace, change.node) is not None:
            return None
        for member in self._members.all():
            if member.hello.name == change.node:
                address = nodes.host_of(member.hello.rpc)
                return NodeEntry(namespace=change.namespace, name=change.node, address=address)
        return None

    def _require_writer(self, context: CallContext, namespace: str, name: str = "") -> None:
        """Reject outsiders before any lookup, whose errors would reveal the namespace's services. name: one that the caller sent."""
        has_rule = context.principal.rights.allows("service:write-some", namespace)
        if not has_rule and not self._declared_names(context, namespace):
            raise service_refusal(namespace, name or external.ANY_NAME)

    def _authorize(self, context: CallContext, namespace: str, names: list[str]) -> None:
        permissions = context.principal.rights
        for name in names:
            has_rule = permissions.allows("service:write", service_place(namespace, name))
            if not has_rule and name.lower() not in self._declared_names(context, namespace):
                raise service_refusal(namespace, name)

    def _declared_names(self, context: CallContext, namespace: str) -> set[str]:
        """Return the service names in a calling task's job, which it can register without a policy."""
        permissions = context.principal.rights
        if not isinstance(permissions, WorkloadRights) or permissions.namespace != namespace:
            return set()
        alloc = self._core.snapshot().alloc(context.principal.accessor_id)
        groups = alloc.job.task_groups if alloc and alloc.job else None
        return {
            service.name.lower()
            for group in groups or ()
            for service in all_services(group)
            if not permissions.denies_service(service_place(namespace, service.name))
        } - {external.ANY_NAME}


def _id(request: calls.CatalogWrite) -> str:
    if not request.id:
        raise InvalidRequestError("Missing ID: add it to the end of the path")
    return request.id


def _maintenance(request: calls.CatalogWrite, check_id: str, subject: str) -> CheckState | None:
    """Return the check that marks maintenance mode, or None to end it."""
    enable = request.flags.get("enable", "").lower()
    if enable in ("0", "f", "false"):
        return None
    if enable not in ("1", "t", "true"):
        raise InvalidRequestError("Missing or invalid value for enable: use true or false")
    return CheckState(
        id=check_id,
        name=f"{subject.title()} Maintenance Mode",
        type="maintenance",
        notes=request.flags.get("reason", "")[: requests.MAX_TEXT]
        or f"Maintenance mode is enabled for this {subject}, but no reason was provided. This is a default message.",
    )
