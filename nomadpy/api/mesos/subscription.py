"""One Mesos framework's subscription at this agent: its event stream and its calls.

Mesos accepts a call before it carries it out, and reports the result as an event. Its clients treat any other HTTP status as
fatal, so a call that fails during an election closes the stream instead, and the framework resubscribes and reconciles.
"""

import asyncio
import collections
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from nomadpy.api.mesos import events
from nomadpy.api.mesos.messages import Call, OfferReply, TaskReference
from nomadpy.api.mesos.tasks import task_of
from nomadpy.models import calls
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.frameworks import framework_api as bodies
from nomadpy.models.frameworks import framework_calls
from nomadpy.models.frameworks.framework import TaskStatus
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.methods import frameworks
from nomadpy.runtime import logs
from nomadpy.runtime.errors import IndefiniteError, InvalidRequestError, NomadError, NotFoundError

log = logs.get(__name__)

MAX_UNSENT = 50_000
"""Calls fail with 429 while this many of their results wait for the framework to read them."""
YEAR_S = 365 * 86_400
_decode_event = msgspec.json.Decoder(bodies.FrameworkEvent).decode


class Subscription:
    """Outlives its stream for a while, so that results reach a framework that resubscribes."""

    def __init__(self, framework_id: str) -> None:
        self.framework_id = framework_id
        self.stream_id = ""
        self.role = "*"
        self.capabilities: frozenset[str] = frozenset()
        self._offers: dict[str, bodies.Offer] = {}
        self._results: collections.deque[events.Event] = collections.deque()
        self._wake = asyncio.Event()
        self._interrupted = False

    async def relay(
        self, stream: Stream, first: bytes, write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        """Write the cluster's events and the results of calls, until the stream ends or a call closes it.

        first: what was already received from the stream.
        """
        self._offers.clear()
        self._interrupted, self._wake = False, asyncio.Event()
        self._wake.set()
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self._relay_events(stream, first, write), name="mesos-events"),
                group.create_task(self._relay_results(self._wake, write), name="mesos-results"),
            ]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()

    async def _relay_events(
        self, stream: Stream, chunk: bytes | None, write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        unparsed = b""
        while chunk is not None:
            *complete, unparsed = (unparsed + chunk).split(b"\n\n")
            for line in complete:
                event = self._convert(_decode_event(line.partition(b"\ndata: ")[2]))
                if event is not None and not self._interrupted:
                    await write(events.record(event))
            chunk = await stream.receive()

    async def _relay_results(
        self, wake: asyncio.Event, write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        while not self._interrupted:
            await wake.wait()
            wake.clear()
            while self._results and wake is self._wake:
                await write(events.record(self._results.popleft()))

    def _convert(self, event: bodies.FrameworkEvent) -> events.Event | None:
        if event.offer is not None:
            self._offers[event.offer.id] = event.offer
            return events.offer_event(event.offer, self.framework_id, self.role)
        if event.status is not None:
            return events.update_event(event.status, self.capabilities)
        match event.type:
            case "RESCIND":
                self._offers.pop(event.offer_id, None)
                return events.event_of("RESCIND", offer_id={"value": event.offer_id})
            case "FAILURE":
                return events.event_of("FAILURE", agent_id={"value": event.node_id})
            case "ERROR":
                return events.event_of("ERROR", message=event.message)
            case "HEARTBEAT":
                return {"type": "HEARTBEAT"}
        return None

    async def call(self, caller: Caller, call: Call, options: WriteOptions) -> None:
        """Carry out a call. Raises NomadError if repeating it would not help."""
        if len(self._results) >= MAX_UNSENT:
            raise InvalidRequestError("read the event stream before sending more calls", status=429)
        try:
            await self._dispatch(caller, call, options)
        except NomadError as error:
            if _is_permanent(error):
                raise
            log.warning(
                "Mesos call failed; closing the stream",
                framework=self.framework_id,
                error=error.message,
            )
            self._interrupted = True
            self._wake.set()

    async def _dispatch(self, caller: Caller, call: Call, options: WriteOptions) -> None:
        target: dict[str, Any] = {"id": self.framework_id, "options": options}
        match call:
            case Call(type="ACCEPT", accept=OfferReply() as reply):
                await self._accept(caller, reply, target)
            case Call(type="DECLINE", decline=OfferReply() as reply):
                await self._decline(caller, reply, target)
            case Call(type="KILL", kill=TaskReference() as task):
                if task.kill_policy:
                    log.warning(
                        "ignoring kill_policy of Mesos KILL call", framework=self.framework_id
                    )
                kill = bodies.TaskKill(task_id=task.task_id.value)
                try:
                    await caller.call(
                        frameworks.KILL, framework_calls.KillCall(body=kill, **target)
                    )
                except NotFoundError:
                    self._report(TaskStatus(task_id=kill.task_id, state="unknown"))
            case Call(type="ACKNOWLEDGE", acknowledge=TaskReference() as task):
                sequence = events.sequence_of(task.uuid)
                seen = [TaskStatus(task_id=task.task_id.value, sequence=sequence)]
                request = framework_calls.AcknowledgeCall(
                    body=bodies.TaskAcknowledge(updates=seen), **target
                )
                await caller.call(frameworks.ACKNOWLEDGE, request)
            case Call(type="RECONCILE"):
                reconcile = bodies.TaskReconcile(
                    task_ids=[task.task_id.value for task in call.reconcile.tasks]
                )
                response = await caller.call(
                    frameworks.RECONCILE, framework_calls.ReconcileCall(body=reconcile, **target)
                )
                for status in msgspec.json.decode(response.body, type=list[TaskStatus]):
                    self._report(status)
            case Call(type="REVIVE" | "SUPPRESS" | "TEARDOWN"):
                await self._switch(caller, call.type, calls.Write(**target))
            case Call(type="REQUEST"):
                # Mesos' own allocator ignores resource requests too.
                pass
            case _:
                raise InvalidRequestError(
                    f'call "{call.type[:40]}" is unsupported or lacks its body; see docs/how-to/frameworks.md'
                )

    async def _switch(self, caller: Caller, kind: str, request: calls.Write) -> None:
        if kind == "TEARDOWN":
            # Mesos closes the stream without the ERROR event that the cluster sends.
            self._interrupted = True
            self._wake.set()
            with contextlib.suppress(NotFoundError):
                await caller.call(frameworks.TEARDOWN, request)
        else:
            await caller.call(
                frameworks.REVIVE if kind == "REVIVE" else frameworks.SUPPRESS, request
            )

    async def _decline(self, caller: Caller, reply: OfferReply, target: dict[str, Any]) -> None:
        offer_ids = [offer_id.value for offer_id in reply.offer_ids]
        for offer_id in offer_ids:
            self._offers.pop(offer_id, None)
        refuse_s = reply.filters.refuse_seconds
        refuse_s = min(refuse_s, YEAR_S) if refuse_s >= 0 else bodies.DEFAULT_REFUSE_S
        if offer_ids:
            filters = bodies.OfferFilters(refuse_seconds=refuse_s)
            body = bodies.OfferDecline(offer_ids=offer_ids, filters=filters)
            await caller.call(frameworks.DECLINE, framework_calls.DeclineCall(body=body, **target))

    async def _accept(self, caller: Caller, reply: OfferReply, target: dict[str, Any]) -> None:
        if other := next(
            (operation.type for operation in reply.operations if operation.type != "LAUNCH"), None
        ):
            raise InvalidRequestError(f'operation "{other[:40]}" is unsupported; use LAUNCH')
        offer_ids = [offer_id.value for offer_id in reply.offer_ids]
        offers = [self._offers.pop(offer_id, None) for offer_id in offer_ids]
        offer, tasks = offers[0] if offers else None, []
        for sent in (
            info for operation in reply.operations for info in operation.launch.task_infos
        ):
            task_id = _task_id(sent)
            try:
                if offer is None:
                    self._reject(task_id, "dropped", "the offer is no longer valid", "")
                else:
                    tasks.append(task_of(sent, offer))
            except InvalidRequestError as error:
                self._reject(task_id, "error", error.message, offer.node_id if offer else "")
        if offer is None or not tasks:
            await self._decline(caller, reply, target)
            return
        try:
            request = framework_calls.AcceptCall(offer_ids=offer_ids, tasks=tasks, **target)
            await caller.call(frameworks.ACCEPT, request)
        except NomadError as error:
            if isinstance(error, IndefiniteError):
                raise
            state = "error" if _is_permanent(error) else "dropped"
            for task in tasks:
                self._reject(task["ID"], state, error.message, offer.node_id)

    def _reject(self, task_id: str, state: str, message: str, node_id: str) -> None:
        status = TaskStatus(task_id=task_id, state=state, message=message, node_id=node_id)
        self._report(status, "REASON_TASK_INVALID" if state == "error" else "REASON_INVALID_OFFERS")

    def _report(self, status: TaskStatus, reason: str = "REASON_RECONCILIATION") -> None:
        self._results.append(events.master_update(status, self.capabilities, reason))
        self._wake.set()


def _is_permanent(error: NomadError) -> bool:
    return error.status in (400, 403, 404, 413)


def _task_id(sent: dict[str, Any]) -> str:
    task_id = sent.get("task_id")
    value = task_id.get("value") if isinstance(task_id, dict) else None
    if not isinstance(value, str):
        raise InvalidRequestError("a task has no task_id.value")
    return value
