"""Framework.Stream and Executor.*: event streams, which any server relays from the leader, and
executor RPCs.
"""

import asyncio
import functools
from collections.abc import Awaitable, Callable

from nomadpy.feature_state.frameworks.commands import ExecutorReport
from nomadpy.feature_state.frameworks.framework_tasks import (
    framework_task,
    framework_tasks_of_alloc,
)
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.frameworks.framework import FrameworkTask, TaskStatus
from nomadpy.models.frameworks.framework_api import FrameworkEvent
from nomadpy.models.frameworks.framework_calls import MessageCall, UpdateCall
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.method import StreamMethod
from nomadpy.rpc.methods import frameworks
from nomadpy.runtime.errors import (
    ConflictError,
    DeadlineError,
    DefiniteError,
    InvalidRequestError,
    NoLeaderError,
    NotFoundError,
)
from nomadpy.server.access.identity.authenticate import Authenticator
from nomadpy.server.integrations.frameworks.admission import check_data, check_task_ids
from nomadpy.server.integrations.frameworks.allocator import Allocator
from nomadpy.server.integrations.frameworks.endpoints import leading, registered
from nomadpy.server.integrations.frameworks.event_queue import HEARTBEAT_S, Outbox
from nomadpy.server.integrations.frameworks.sessions import Sessions
from nomadpy.server.kernel.endpoint_base import Services, commit

SILENCE_S = 3 * HEARTBEAT_S
"""A relay closes after the leader has been silent for this long."""
MESSAGES_WAITING = 1_000
_REPORTED = ("running", "finished", "failed", "killed")


class FrameworkStreams:
    """RPC handlers."""

    def __init__(self, services: Services, authenticator: Authenticator) -> None:
        self._services = services
        self._core = services.core
        self._sessions = services.duties.of(Sessions)
        self._authenticator = authenticator
        router = services.router
        for method, serve in (
            (frameworks.STREAM, self._serve_framework),
            (frameworks.EXECUTOR_STREAM, self._serve_executor),
        ):
            router.register_stream(method, functools.partial(self._from_leader, method, serve))
        router.register(frameworks.MESSAGE, self.to_executor)
        router.register(frameworks.EXECUTOR_MESSAGE, self.to_framework)
        router.register(frameworks.EXECUTOR_UPDATE, self.update)

    async def _from_leader(
        self,
        method: StreamMethod[calls.Read],
        serve: Callable[[calls.Read, Stream], Awaitable[None]],
        context: CallContext,
        request: calls.Read,
        stream: Stream,
    ) -> None:
        # This waits for an election that is under way.
        await self._services.queries.consistent()
        raft = self._core.raft
        if raft.is_leader:
            await serve(request, stream)
            return
        if raft.leader is None or (
            context.connection is not None and context.peer.role == "server"
        ):
            raise NoLeaderError
        try:
            async with self._services.router.open_at(
                raft.leader.address, method, request
            ) as remote:
                while True:
                    async with asyncio.timeout(SILENCE_S):
                        chunk = await remote.receive()
                    if chunk is None:
                        return
                    await stream.send(chunk)
        except TimeoutError as cause:
            raise DeadlineError("the leader is not responding; subscribe again") from cause

    async def _serve_framework(self, request: calls.Read, stream: Stream) -> None:
        key, framework = await registered(self._services, request)
        allocator = self._services.duties.of(Allocator)
        outbox = self._sessions.subscribe(key)
        try:
            allocator.join(framework)
            await outbox.send_to(stream)
        finally:
            if self._sessions.unsubscribe(key, outbox):
                allocator.leave(key)

    async def _serve_executor(self, request: calls.Read, stream: Stream) -> None:
        alloc_id = (await self._executor(request.options.token)).status.alloc_id
        outbox = self._sessions.subscribe_executor(alloc_id)
        try:
            await outbox.send_to(stream)
        finally:
            self._sessions.unsubscribe_executor(alloc_id, outbox)

    async def update(self, _: CallContext, request: UpdateCall) -> Answer:
        """Store an executor's status update for one of its tasks."""
        executor, sent = await self._executor(request.options.token), request.body
        if sent.state not in _REPORTED:
            raise InvalidRequestError(f"State must be one of {', '.join(_REPORTED)}")
        check_task_ids([sent.task_id])
        check_data("Message", sent.message)
        status = TaskStatus(
            task_id=sent.task_id,
            state=sent.state,
            message=sent.message,
            alloc_id=executor.status.alloc_id,
        )
        command = ExecutorReport(key=executor.framework, status=status)
        return await commit(self._core, command, request.options)

    async def to_executor(self, _: CallContext, request: MessageCall) -> Answer:
        """Pass a framework's message to one of its executors."""
        key, _framework = await registered(self._services, request)
        executor_id = request.body.executor_id
        task = framework_task(self._core.snapshot(), key, executor_id)
        if task is None or not task.executor:
            raise NotFoundError(f'executor "{executor_id}" not found')
        outbox = self._sessions.executors.get(task.status.alloc_id)
        return _relay_message(outbox, "the executor", executor_id, request.body.data)

    async def to_framework(self, _: CallContext, request: MessageCall) -> Answer:
        """Pass an executor's message to its framework."""
        task = await self._executor(request.options.token)
        outbox = self._sessions.frameworks.get(task.framework)
        return _relay_message(outbox, "the framework", task.status.task_id, request.body.data)

    async def _executor(self, token: str) -> FrameworkTask:
        """Return the executor that this workload identity belongs to. Raises NotFoundError."""
        snapshot = await leading(self._services)
        caller = self._authenticator.look_up(token)
        if caller is not None and caller.kind == "workload":
            for task in framework_tasks_of_alloc(snapshot, caller.accessor_id):
                if task.executor:
                    return task
        raise NotFoundError(
            "this token does not belong to an executor; use the NOMAD_TOKEN of a task launched "
            'with "Executor": true'
        )


def _relay_message(outbox: Outbox | None, receiver: str, executor_id: str, data: str) -> Answer:
    check_data("Data", data)
    if outbox is None:
        raise ConflictError(
            f"{receiver} is not subscribed, and messages are not queued; try again later"
        )
    if outbox.waiting >= MESSAGES_WAITING:
        raise DefiniteError(
            f"{receiver} has {outbox.waiting} unread events; try again later", status=429
        )
    outbox.put(FrameworkEvent(type="MESSAGE", executor_id=executor_id, data=data))
    return Answer()
