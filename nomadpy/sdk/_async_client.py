"""The asyncio client, whose methods and signatures are derived from the synchronous client's.

Each operation has its own thread, so long waits cannot exhaust a pool. Canceling it interrupts the thread.
"""

import contextlib
import functools
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator
from typing import Any, Concatenate, Self

from nomadpy.sdk._cancellation import CURRENT, CancelScope
from nomadpy.sdk._client import BaseClient, Client
from nomadpy.sdk._errors import CALL_SITE, CallSite, find_call_site


class _Worker:
    """The thread of one operation. It unwinds `cleanup` last, even if the operation was canceled."""

    def __init__(self) -> None:
        # Synchronous programs do not pay for these imports.
        import asyncio
        from concurrent.futures import ThreadPoolExecutor

        self._loop = asyncio.get_running_loop()
        self._scope = CancelScope()
        self._executor = ThreadPoolExecutor(
            1, "nomadpy-sdk", self._prepare_thread, (self._scope, find_call_site())
        )
        self.cleanup = contextlib.ExitStack()

    @staticmethod
    def _prepare_thread(scope: CancelScope, site: CallSite) -> None:
        CURRENT.set(scope)
        CALL_SITE.set(site)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: Any) -> None:
        self._scope.cancel()
        # An iterator may be finalized while the interpreter exits, when the thread is already gone.
        with contextlib.suppress(RuntimeError):
            self._executor.submit(self.cleanup.__exit__, *exception)
        self._executor.shutdown(wait=False)

    async def call[T](self, function: Callable[..., T], *args: object) -> T:
        return await self._loop.run_in_executor(self._executor, function, *args)


def _coroutine[**P, T](
    method: Callable[Concatenate[Client, P], T],
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    @functools.wraps(method)
    async def call(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        with _Worker() as worker:
            return await worker.call(lambda: method(self._client, *args, **kwargs))

    return call


def _iterator[**P, T](
    method: Callable[Concatenate[Client, P], Generator[T]],
) -> Callable[Concatenate[AsyncClient, P], AsyncGenerator[T]]:
    @functools.wraps(method)
    async def iterate(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T]:
        with _Worker() as worker:
            items = method(self._client, *args, **kwargs)
            worker.cleanup.callback(items.close)
            while (item := await worker.call(lambda: next(items, None))) is not None:
                yield item

    return iterate


def _context_manager[**P, T](
    method: Callable[Concatenate[Client, P], contextlib.AbstractContextManager[T]],
) -> Callable[Concatenate[AsyncClient, P], contextlib.AbstractAsyncContextManager[T]]:
    @functools.wraps(method)
    async def manage(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        with _Worker() as worker:
            stack, manager = worker.cleanup, method(self._client, *args, **kwargs)
            value = await worker.call(lambda: stack.enter_context(manager))
            try:
                yield value
            except BaseException as error:
                await worker.call(stack.__exit__, type(error), error, error.__traceback__)
                raise
            await worker.call(stack.close)

    return contextlib.asynccontextmanager(manage)


class AsyncClient(BaseClient):
    """Client for asyncio. A canceled write may still be applied, and `progress` callbacks run in another thread."""

    @functools.cached_property
    def _client(self) -> Client:
        client = Client(settings=self.settings)
        client._transport = self._transport
        return client

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._transport.close()

    close = _coroutine(Client.close)
    plan = _coroutine(Client.plan)
    run = _coroutine(Client.run)
    scale = _coroutine(Client.scale)
    rollback = _coroutine(Client.rollback)
    stop = _coroutine(Client.stop)
    dispatch = _coroutine(Client.dispatch)
    call = _coroutine(Client.call)
    start_run = _coroutine(Client.start_run)
    wait_run = _coroutine(Client.wait_run)
    get_run = _coroutine(Client.get_run)
    cancel_run = _coroutine(Client.cancel_run)
    cancel_runs = _coroutine(Client.cancel_runs)
    find_run = _coroutine(Client.find_run)
    retry_run = _coroutine(Client.retry_run)
    delete_run = _coroutine(Client.delete_run)
    delete_runs = _coroutine(Client.delete_runs)
    download = _coroutine(Client.download)
    read_output = _coroutine(Client.read_output)
    read_stdout = _coroutine(Client.read_stdout)
    plan_stack = _coroutine(Client.plan_stack)
    plan_stack_rollback = _coroutine(Client.plan_stack_rollback)
    deploy_stack = _coroutine(Client.deploy_stack)
    stack_history = _coroutine(Client.stack_history)
    rollback_stack = _coroutine(Client.rollback_stack)
    wait = _coroutine(Client.wait)
    result = _coroutine(Client.result)
    job = _coroutine(Client.job)
    health = _coroutine(Client.health)
    allocations = _coroutine(Client.allocations)
    instances = _coroutine(Client.instances)
    exec = _coroutine(Client.exec)
    get_variable = _coroutine(Client.get_variable)
    put_variable = _coroutine(Client.put_variable)
    delete_variable = _coroutine(Client.delete_variable)
    keys = _coroutine(Client.keys)
    get_key = _coroutine(Client.get_key)
    put_key = _coroutine(Client.put_key)
    delete_key = _coroutine(Client.delete_key)
    request = _coroutine(Client.request)
    map = _iterator(Client.map)
    runs = _iterator(Client.runs)
    follow_stdout = _iterator(Client.follow_stdout)
    jobs = _iterator(Client.jobs)
    nodes = _iterator(Client.nodes)
    variables = _iterator(Client.variables)
    logs = _iterator(Client.logs)
    events = _iterator(Client.events)
    edit_variable = _context_manager(Client.edit_variable)
    edit_key = _context_manager(Client.edit_key)
    lock = _context_manager(Client.lock)
    fault = _context_manager(Client.fault)
