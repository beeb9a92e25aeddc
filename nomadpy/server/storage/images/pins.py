"""Image.*: resolve tags through the nodes, which can reach the registries, and report on the images of stacks."""

import asyncio
import weakref

import msgspec

from nomadpy.models import calls
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.calls.images import (
    ImageResolveRequest,
    NeededImages,
    NodeImagesRequest,
    NodeTagRequest,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.image_pins import (
    MAX_LOOKUPS,
    ImagePin,
    ServiceImage,
    TagQuery,
    TagResult,
    registry_tag,
)
from nomadpy.models.nodes.node import DEFAULT_POOL
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import images
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.storage.images import releases
from nomadpy.server.storage.images.copier import ImageCopier
from nomadpy.server.storage.images.variables import registry_login
from nomadpy.server.workloads.job_admission.namespace_rules import allows

MAX_TAG_LENGTH = 512
NODES_PER_LOOKUP = 3
LOOKUP_TIMEOUT_S = 65.0
"""For all nodes together. It must fit in the timeout of a slow call."""


class ImagePins:
    """RPC handlers."""

    def __init__(self, services: Services, copier: ImageCopier) -> None:
        self._core, self._queries, self._router = services.core, services.queries, services.router
        self._keyring, self._copier = services.keyring, copier
        self._slots = weakref.WeakValueDictionary[str, asyncio.Semaphore]()
        services.router.register(images.RESOLVE, self.resolve)
        services.router.register(images.OF_STACK, self.of_stack)
        services.router.register(images.NEEDED, self.needed)

    async def resolve(self, _: CallContext, request: ImageResolveRequest) -> Answer:
        """Return a result for each tag, in order."""
        if len(request.tags) > MAX_LOOKUPS or any(
            len(q.tag) > MAX_TAG_LENGTH for q in request.tags
        ):
            raise InvalidRequestError(
                f"a request can have at most {MAX_LOOKUPS} tags of {MAX_TAG_LENGTH} characters each"
            )
        return written(await self._look_up_all(request.options.namespace, request.tags))

    async def of_stack(self, _: CallContext, request: calls.Read) -> Answer:
        """List a stack's registry images. With `check`, also report what their tags name now."""
        await self._queries.consistent()
        state, namespace = self._core.snapshot(), request.options.namespace
        rows = [
            row
            for row in releases.service_images(state, self._copier.problems, namespace, request.id)
            if row.namespace == namespace
        ]
        if request.flags.get("check") == "true":
            rows = await self._checked(namespace, rows)
        return written(rows, state.index)

    async def needed(self, _: CallContext, request: NodeImagesRequest) -> NeededImages:
        """Return the images that a node must not garbage collect."""
        await self._queries.consistent()
        state = self._core.snapshot()
        node = known_node(state, request.node_id, request.secret_id)
        return NeededImages(images=releases.needed_images(state, self._copier.wanted(), node))

    async def _checked(self, namespace: str, rows: list[ServiceImage]) -> list[ServiceImage]:
        queries = {
            row.tag: TagQuery(tag=row.tag, job_id=row.job_id, refresh=True)
            for row in rows
            if row.pin and "@" not in row.tag
        }
        results = await self._look_up_all(namespace, list(queries.values()), digest_only=True)
        by_tag, checked = dict(zip(queries, results, strict=True)), []
        for row in rows:
            if row.pin is None:
                result = TagResult(problem=row.copy_problem)
            else:
                result = by_tag.get(row.tag, TagResult(pins=[row.pin]))
            latest = result.pins[0].digest if result.pins else ""
            checked.append(
                msgspec.structs.replace(row, latest=latest, check_problem=result.problem)
            )
        return checked

    async def _look_up_all(
        self, namespace: str, queries: list[TagQuery], *, digest_only: bool = False
    ) -> list[TagResult]:
        slots = self._slots.setdefault(namespace, asyncio.Semaphore(MAX_LOOKUPS))

        async def look_up(query: TagQuery) -> TagResult:
            request = NodeTagRequest(namespace=namespace, query=query, digest_only=digest_only)
            try:
                async with asyncio.timeout(LOOKUP_TIMEOUT_S), slots:
                    return await self._look_up(request)
            except TimeoutError:
                return TagResult(problem="no node responded in time")
            except NomadError as error:
                return TagResult(problem=error.message)

        async with asyncio.TaskGroup() as group:
            lookups = [group.create_task(look_up(query), name="tag-lookup") for query in queries]
        return [lookup.result() for lookup in lookups]

    async def _look_up(self, request: NodeTagRequest) -> TagResult:
        state, query = self._core.snapshot(), request.query
        allocs = list(state.allocs_of_job(request.namespace, query.job_id))
        nodes = self._nodes(request.namespace, allocs)
        if query.running:
            result = await self._running(request, allocs)
            if result.pins or result.problem:
                return result
        login = registry_login(state, self._keyring, request.namespace, query.tag)
        problems = []
        for node_id in nodes[:NODES_PER_LOOKUP]:
            result = await self._on_node(
                msgspec.structs.replace(request, node_id=node_id, login=login)
            )
            if result.pins or result.is_local:
                return result
            problems.append(result.problem)
        return TagResult(problem=problems[0] if problems else "no ready node runs Docker")

    def _nodes(self, namespace: str, allocs: list[Allocation]) -> list[str]:
        """Return the nodes that can look up the namespace's tags, best first."""
        state = self._core.snapshot()
        row = state.namespace(namespace)
        pools = row.node_pool_configuration if row else None
        nodes = [
            node
            for node in state.nodes()
            if releases.runs_docker(node) and (pools is None or allows(pools, node.node_pool))
        ]
        users = {alloc.node_id for alloc in allocs}
        default_pool = (pools and pools.default) or DEFAULT_POOL
        nodes.sort(key=lambda node: (node.id not in users, node.node_pool != default_pool))
        return [node.id for node in nodes]

    async def _running(self, request: NodeTagRequest, allocs: list[Allocation]) -> TagResult:
        """Return the images that a task runs or last ran. The result is empty if no node has one."""
        started = [alloc for alloc in allocs if _has_run(alloc, request.query)]
        live = [alloc for alloc in started if not client_terminal(alloc)]
        by_node: dict[str, list[str]] = {}
        for alloc in live or sorted(started, key=lambda alloc: alloc.create_index)[-1:]:
            by_node.setdefault(alloc.node_id, []).append(alloc.id)
        pins: dict[str, ImagePin] = {}
        for node_id, alloc_ids in by_node.items():
            result = await self._on_node(
                msgspec.structs.replace(request, node_id=node_id, alloc_ids=alloc_ids)
            )
            # A replica that cannot be inspected may run the newest image.
            if result.problem and (live or result.is_local):
                return result
            pins |= {pin.digest: pin for pin in result.pins}
        return TagResult(pins=sorted(pins.values(), key=lambda pin: (-pin.created, pin.digest)))

    async def _on_node(self, request: NodeTagRequest) -> TagResult:
        try:
            return await self._router.call(
                images.RESOLVE_ON_NODE, request, timeout_s=LOOKUP_TIMEOUT_S
            )
        except NomadError as error:
            return TagResult(problem=f"node {request.node_id[:8]} did not respond: {error.message}")


def _has_run(alloc: Allocation, query: TagQuery) -> bool:
    """During a rollout, an allocation can have an earlier tag than its job."""
    groups = (alloc.job.task_groups if alloc.job else None) or ()
    tags = {task.name: registry_tag(task) for group in groups for task in group.tasks or ()}
    return releases.has_started(alloc, query.task) and tags.get(query.task) == query.tag
