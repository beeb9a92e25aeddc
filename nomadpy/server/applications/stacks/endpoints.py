"""Stack.Get and Stack.Delete."""

from nomadpy.feature_state.releases.commands import StackDelete
from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.stacks.stack import STACKS_FORMAT
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import releases as methods
from nomadpy.runtime.errors import NotFoundError
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.workloads.jobs.writes import single


class Stacks:
    """RPC handlers. Releases are the only way to create or change a stack."""

    def __init__(self, services: Services) -> None:
        self._services = services
        services.router.register(methods.GET_STACK, self.get)
        services.router.register(methods.DELETE_STACK, self.delete)

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """Return a stack with its history."""
        key = (request.options.namespace, request.id)
        return await self._services.queries.row(
            request.options,
            STACKS.name,
            lambda state: state.rows(STACKS).get(key),
            missing="stack not found",
        )

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete the history of a stack whose jobs have been purged."""
        core = self._services.core
        if core.snapshot().log_format() < STACKS_FORMAT:
            raise NotFoundError("stack not found")
        command = StackDelete(namespace=single(request.options), name=request.id)
        applied = await core.propose(command, request_id=request.options.request_id)
        return written(None, applied.index)
