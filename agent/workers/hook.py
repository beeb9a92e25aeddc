"""Serve runs to the main task of each worker allocation."""

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, TaskHook
from nomadpy.agent.rpc_registry import Registry
from nomadpy.agent.workers import address
from nomadpy.agent.workers.exchange import OpenExchange
from nomadpy.agent.workers.link import ServerLink
from nomadpy.agent.workers.worker import Worker
from nomadpy.models.calls.runs import LogPiece, WorkerOutputRead
from nomadpy.models.jobs import workers as protocol
from nomadpy.models.jobs.run import Workers
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import workers as methods
from nomadpy.runtime.errors import NotFoundError


class WorkerHook(TaskHook):
    """Does nothing for other tasks."""

    name = "worker"
    limit_s = protocol.MAX_DRAIN_S + 10

    def __init__(self, link: ServerLink, open_exchange: OpenExchange) -> None:
        self._link = link
        self._open_exchange = open_exchange
        self._workers: dict[str, Worker] = {}

    def serve(self, registry: Registry) -> None:
        """Register this node's method."""
        registry.register(methods.READ_OUTPUT, self._read_output)

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        return self._prepared(subject)

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook. The worker exists from now on, because `before_stop` can come before `run`."""
        if _settings(subject) is not None:
            self._add_worker(subject, state, is_restored=True)
        return self._prepared(subject)

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """See Hook."""
        if _settings(subject) is not None:
            worker = self._workers.get(subject.alloc.id)
            if worker is None or worker.has_served:
                worker = self._add_worker(subject, state, is_restored=False)
            await worker.serve()

    async def before_stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        if _settings(subject) is not None and (worker := self._workers.get(subject.alloc.id)):
            await worker.drain()

    async def stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        if _settings(subject) is not None and (worker := self._workers.get(subject.alloc.id)):
            await worker.has_exited()
            del self._workers[subject.alloc.id]

    def _add_worker(self, subject: HookedTask, state: HookState, *, is_restored: bool) -> Worker:
        exchange = self._open_exchange(subject)
        worker = Worker(subject, self._link, exchange, state, is_restored=is_restored)
        self._workers[subject.alloc.id] = worker
        return worker

    async def _read_output(self, _: CallContext, request: WorkerOutputRead) -> LogPiece:
        worker = self._workers.get(request.alloc_id)
        if worker is None:
            raise NotFoundError("the worker is not running on this node")
        return await worker.read_output(request)

    def _prepared(self, subject: HookedTask) -> Prepared:
        settings = _settings(subject)
        if settings is None:
            return Prepared()
        return Prepared(
            env={
                protocol.PORT_VARIABLE: str(address.listen_port(subject, settings)),
                protocol.HOST_VARIABLE: address.listen_host(subject),
                protocol.TOKEN_VARIABLE: self._link.token_for(subject.alloc.id),
            }
        )


def _settings(subject: HookedTask) -> Workers | None:
    """Return the workers block if this task is a worker."""
    job = subject.alloc.job
    is_worker = protocol.runs_workers(job) and subject.task.lifecycle is None
    return protocol.workers_of(job) if is_worker else None
