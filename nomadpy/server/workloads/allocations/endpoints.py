"""Alloc.*: read and stop allocations, and issue certificates and identities to the client that runs
them.
"""

import functools

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.allocations.allocation import Allocation, DesiredTransition
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import TaskGroup, find_group
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.node import Node
from nomadpy.models.replies import AllocStopResponse
from nomadpy.models.statuses import CLIENT_ENDED
from nomadpy.pki.workload import sign_task_certificate, spiffe_id
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import allocs
from nomadpy.runtime.errors import (
    ConfigError,
    CorruptionError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.server.access.identity.claims import Subject
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.access.identity.signing import sign_requested
from nomadpy.server.access.identity.task_authority import signing_authority
from nomadpy.server.access.variables.endpoints import NO_KEY
from nomadpy.server.kernel.endpoint_base import Services, evaluation_of, written
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.narrowing import allocs_by_age, requirements_of
from nomadpy.server.kernel.reads.query import Found, check_uuid, check_uuid_prefix, truth
from nomadpy.server.kernel.reads.stubs import alloc_stub
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.snapshot import Snapshot


class Allocs:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._keyring = services.keyring
        register = services.router.register
        register(allocs.LIST, self.list)
        register(allocs.GET, self.get)
        register(allocs.SERVICES, self.services)
        register(allocs.STOP, self.stop)
        register(allocs.SIGN_CERTIFICATE, self.sign_certificate)
        register(allocs.SIGN_IDENTITIES, self.sign_identities)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List allocations, oldest first, or by ID if there is a prefix."""
        options = request.options
        visible = visible_to(context, options)
        if options.prefix:
            check_uuid_prefix(options.prefix, "alloc")
        resources = truth(request.flags, "resources")
        states = request.flags.get("task_states", "true").lower() not in ("0", "false", "f")

        stub = functools.partial(alloc_stub, resources=resources, task_states=states)
        kind, encoded = ("alloc stub", resources, states), self._queries.rows.row

        def read(snapshot: Snapshot) -> Listing[Allocation]:
            chosen = (
                snapshot.allocs_by_prefix(options.prefix)
                if options.prefix
                else allocs_by_age(snapshot, visible.namespace, requirements_of(options))
            )
            return Listing(
                visible.filter(chosen),
                options,
                token=lambda a: a.id if options.prefix else (a.create_index, a.id),
                row=lambda a: encoded(kind, a.id, (a,), stub),
            )

        return await self._queries.page(context, allocs.LIST, request, ("allocs",), read)

    async def get(self, context: CallContext, request: calls.Read) -> Answer:
        """One allocation with its job."""
        check_uuid(request.id, "alloc")

        def read(snapshot: Snapshot) -> Found:
            alloc = snapshot.alloc(request.id)
            if alloc is None:
                return Found(index=snapshot.table_index("allocs"), missing="alloc not found")
            body = self._queries.encoded(context, alloc.id, alloc)
            return Found(index=alloc.modify_index, value=body)

        return await self._queries.answer(request.options, [("table", "allocs", request.id)], read)

    async def services(self, context: CallContext, request: calls.Read) -> Answer:
        """List the allocation's service registrations."""

        def read(snapshot: Snapshot) -> Found:
            if snapshot.alloc(request.id) is None:
                return Found(index=snapshot.table_index("allocs"), missing="alloc not found")
            view = SecretsView(context.principal.rights)
            rows = list(map(view.service, snapshot.services_by_alloc(request.id)))
            return Found(index=snapshot.table_index("services"), value=rows)

        return await self._queries.answer(
            request.options, [("by", "services", "alloc", request.id)], read
        )

    async def stop(self, _: CallContext, request: calls.Write) -> Answer:
        """Stop an allocation and have its job replace it."""
        core = self._core
        check_uuid(request.id, "alloc")
        snapshot = core.snapshot()
        alloc = snapshot.alloc(request.id)
        if alloc is None:
            raise NotFoundError("alloc not found")
        job = snapshot.job(alloc.namespace, alloc.job_id) or alloc.job
        assert job is not None
        evaluation = new_evaluations.for_job(
            job, "alloc-stop", entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        transition = DesiredTransition(
            migrate=True,
            reschedule=truth(request.flags, "reschedule"),
            no_shutdown_delay=truth(request.flags, "no_shutdown_delay"),
        )
        applied = await core.propose(
            commands.AllocTransition(transitions={alloc.id: transition}, evaluations=[evaluation]),
            request_id=request.options.request_id,
        )
        created = evaluation_of(core.snapshot(), evaluation, applied.index)
        return written(AllocStopResponse(eval_id=created, index=applied.index), applied.index)

    # -- called by the allocation's client --

    async def sign_certificate(
        self, _: CallContext, request: calls.TaskCertificateRequest
    ) -> calls.TaskCertificateReply:
        """A short-lived certificate for one task's key, signed by the cluster's workload CA."""
        core = self._core
        _node, alloc, group = self._authorize_alloc(
            request.node_id, request.secret_id, request.alloc_id
        )
        task = _task(alloc, group, request.task)
        now_ns = core.clock.now_ns()
        key = self._ca_key(now_ns)
        identity = spiffe_id(
            core.settings.region, alloc.namespace, alloc.job_id, alloc.task_group, task.name
        )
        ttl_s = core.settings.task_certificate_ttl_s
        certificate = sign_task_certificate(
            key.ca_certificate_pem,
            key.ca_key_pem,
            request.csr_pem,
            spiffe_id=identity,
            dns_names=[f"{task.name}.{alloc.task_group}.{alloc.job_id}.{alloc.namespace}.nomad"],
            ttl_s=ttl_s,
            now_ns=now_ns,
        )
        roots = [k.ca_certificate_pem for k in core.snapshot().root_keys()]
        return calls.TaskCertificateReply(
            certificate_pem=certificate,
            bundle_pem=b"".join(sorted(roots)),
            not_after_ns=now_ns + int(ttl_s * 1e9),
        )

    async def sign_identities(
        self, _: CallContext, request: calls.SignIdentitiesRequest
    ) -> calls.SignIdentitiesReply:
        """Sign the task's workload identities. This happens on first request, never during
        placement.
        """
        node, alloc, group = self._authorize_alloc(
            request.node_id, request.secret_id, request.alloc_id
        )
        subject = Subject(
            region=self._core.settings.region,
            alloc=alloc,
            node=node,
            namespace=self._core.snapshot().namespace(alloc.namespace),
            task=_task(alloc, group, request.task) if request.task else None,
        )
        return calls.SignIdentitiesReply(
            identities=sign_requested(self._core, self._key(), subject, group, request)
        )

    def _authorize_alloc(
        self, node_id: str, secret_id: str, alloc_id: str
    ) -> tuple[Node, Allocation, TaskGroup]:
        snapshot = self._core.snapshot()
        node = known_node(snapshot, node_id, secret_id)
        alloc = snapshot.alloc(alloc_id)
        if alloc is None or alloc.node_id != node_id:
            raise PermissionDeniedError(f"allocation {alloc_id} does not belong to this node")
        # An allocation marked to stop still has running tasks and pending poststop tasks. A lost one may be
        # running on a node that reconnected. Only the client knows when it has ended.
        if alloc.client_status in CLIENT_ENDED or alloc.job is None:
            raise PermissionDeniedError(f"allocation {alloc_id} is terminal")
        if group := find_group(alloc.job, alloc.task_group):
            return node, alloc, group
        raise NotFoundError(f'allocation {alloc_id} has no group "{alloc.task_group}"')

    def _ca_key(self, now_ns: int) -> RootKey:
        """Return the key that signs certificates. After a rotation, this is the old key until all
        tasks trust the new one.
        """
        ttl_s = self._core.settings.task_certificate_ttl_s
        keys = self._core.snapshot().root_keys()
        key = signing_authority(keys, ttl_s=ttl_s, now_ns=now_ns)
        try:
            return self._key() if key is None else self._keyring.open(key)
        except ConfigError, CorruptionError:
            # An old key that can no longer be unwrapped must not keep tasks from starting.
            return self._key()

    def _key(self) -> RootKey:
        key = self._core.snapshot().active_root_key()
        if key is None:
            # Clients treat this error class as temporary and retry.
            raise NotFoundError(NO_KEY, status=500)
        return self._keyring.open(key)


def _task(alloc: Allocation, group: TaskGroup, name: str) -> Task:
    for task in group.tasks or []:
        if task.name == name:
            return task
    raise NotFoundError(f'allocation {alloc.id} has no task "{name}"')
