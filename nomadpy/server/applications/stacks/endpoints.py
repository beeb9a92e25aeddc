"""Stack.Get, Stack.Versions, Stack.NotePromotion and Stack.Delete."""

from nomadpy.feature_state.releases import releases
from nomadpy.feature_state.releases.commands import ReleaseWrite, StackDelete
from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.fsm.formats import require_format
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.stacks.calls import PromotionNote
from nomadpy.models.stacks.history import add_remark
from nomadpy.models.stacks.release import MAX_TEXT
from nomadpy.models.stacks.stack import STACKS_FORMAT
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import releases as methods
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.runtime.printable import one_line
from nomadpy.server.applications.releases.earlier_versions import release_versions
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.workloads.jobs.writes import single
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import JOBS


class Stacks:
    """RPC handlers. Releases are the only way to create or change a stack."""

    def __init__(self, services: Services) -> None:
        self._services = services
        services.router.register(methods.GET_STACK, self.get)
        services.router.register(methods.STACK_VERSIONS, self.versions)
        services.router.register(methods.NOTE_PROMOTION, self.note_promotion)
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

    async def versions(self, _: CallContext, request: calls.Read) -> Answer:
        """Return the job versions that belong to each of a stack's releases."""

        def read(state: Snapshot) -> Found:
            index = max(state.table_index(STACKS.name), state.table_index(JOBS.name))
            if (stack := state.rows(STACKS).get((request.options.namespace, request.id))) is None:
                return Found(index=index, missing="stack not found")
            return Found(index=index, value=release_versions(state, stack))

        return await self._services.queries.answer(
            request.options, [("table", STACKS.name), ("table", JOBS.name)], read
        )

    async def note_promotion(self, _: CallContext, request: PromotionNote) -> Answer:
        """Add a promotion to the description of a release that has ended."""
        core = self._services.core
        state = core.snapshot()
        namespace = single(request.options)
        if not request.target:
            raise InvalidRequestError("Target must describe where the release was promoted to")
        require_format("recording a promotion", STACKS_FORMAT, state.log_format())
        if (stack := state.rows(STACKS).get((namespace, request.stack))) is None:
            raise NotFoundError("stack not found")
        history = stack.history()
        entry = next((row for row in history.releases if row.number == request.release), None)
        attempts = releases.of_stack(state, namespace, request.stack)
        ended = [row for row in attempts if row.release.phase == "done"]
        if entry is None or not ended:
            raise NotFoundError(f"release {request.release} not found")
        add_remark(entry, one_line(f"promoted to {request.target[:MAX_TEXT]}"))
        # A history is written only along with a release, which stays as it is here.
        command = ReleaseWrite(
            row=ended[-1],
            replaces=releases.predecessor_index(state, ended[-1].release),
            stack=stack.with_history(history),
        )
        applied = await core.propose(command, request_id=request.options.request_id)
        return written(None, applied.index)

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete the history of a stack whose jobs have been purged."""
        core = self._services.core
        if core.snapshot().log_format() < STACKS_FORMAT:
            raise NotFoundError("stack not found")
        command = StackDelete(namespace=single(request.options), name=request.id)
        applied = await core.propose(command, request_id=request.options.request_id)
        return written(None, applied.index)
