"""Serve runs to the main task of each worker allocation."""

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, TaskHook
from nomadpy.agent.workers import address
from nomadpy.agent.workers.exchange import OpenExchange
from nomadpy.agent.workers.link import ServerLink
from nomadpy.agent.workers.worker import Worker
from nomadpy.models.jobs import workers as protocol
from nomadpy.models.jobs.run import Workers


class WorkerHook(TaskHook):
    """Does nothing for other tasks."""

    name = "worker"
    limit_s = protocol.MAX_DRAIN_S + 10

    def __init__(self, link: ServerLink, open_exchange: OpenExchange) -> None:
        self._link = link
        self._open_exchange = open_exchange
        self._workers: dict[str, Worker] = {}
        self._restored: set[str] = set()
        """The allocations whose task an earlier agent process started."""

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        return self._prepared(subject)

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        if _settings(subject) is not None:
            self._restored.add(subject.alloc.id)
        return self._prepared(subject)

    async def run(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        if _settings(subject) is None:
            return
        alloc_id = subject.alloc.id
        exchange = self._open_exchange(subject)
        worker = self._workers[alloc_id] = Worker(subject, self._link, exchange)
        try:
            await worker.serve(is_restored=alloc_id in self._restored)
        finally:
            await exchange.close()

    async def before_stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        if _settings(subject) is not None and (worker := self._workers.get(subject.alloc.id)):
            await worker.drain()

    async def stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        if _settings(subject) is None:
            return
        self._restored.discard(subject.alloc.id)
        if worker := self._workers.get(subject.alloc.id):
            await worker.has_exited()
            del self._workers[subject.alloc.id]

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
