"""Call a worker's function: in the thread that called `serve`, in further threads while that is busy, or on an event loop."""

import asyncio
import contextlib
import contextvars
import inspect
import queue
import sys
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from functools import partial
from typing import Any

from nomadpy.models.jobs.run_files import MAX_STDOUT_BYTES
from nomadpy.runtime import libc
from nomadpy.runtime.errors import ValidationError
from nomadpy.sdk._work import Work, remove_files
from nomadpy.sdk.serving.results import STOPPED, Result, encoded_piece, failure_of, result_of


class Shutdown(SystemExit):
    """The task is being stopped."""


class Interrupted(BaseException):
    """Raised inside a function whose run must stop."""


class Call:
    """The runs of one request. Its callbacks are called in the thread that executes the function."""

    def __init__(
        self,
        works: list[Work],
        on_output: Callable[[bytes], None],
        on_results: Callable[[list[Result]], None],
    ) -> None:
        self.works = works
        self.on_output = on_output
        self.on_results = on_results
        self.is_stopped = False
        self.has_exited = False
        """Whether the function called `sys.exit` while it had several runs."""
        self._lock = threading.Lock()
        self._thread_id: int | None = None
        self._task: asyncio.Task[Any] | None = None

    def stop(self) -> None:
        """Cancel a coroutine, and end a generator at its next `yield`."""
        self.is_stopped = True
        if (task := self._task) is not None:
            task.get_loop().call_soon_threadsafe(task.cancel)

    def interrupt(self) -> None:
        """Raise Interrupted in a function that keeps running. That can leave the process in any state, so it must be restarted."""
        with self._lock:
            if self._thread_id is not None:
                self.works[0].restart_worker()
                libc.raise_in_thread(self._thread_id, Interrupted)

    def in_thread[T](self, function: Callable[[], T]) -> T:
        """Call a function, and allow `interrupt` during it."""
        self._thread_id = threading.get_ident()
        try:
            return function()
        finally:
            with self._lock:
                self._thread_id = None
                if self.is_stopped:
                    libc.raise_in_thread(threading.get_ident(), None)

    async def in_task[T](self, coroutine: Coroutine[Any, Any, T]) -> T | BaseException:
        """Return a coroutine's value or its exception, and allow `stop` during it."""
        self._task = asyncio.current_task()
        try:
            if self.is_stopped:
                coroutine.close()
                return Interrupted()
            return await coroutine
        except Shutdown:
            raise
        except BaseException as error:  # noqa: BLE001 - SystemExit would end the event loop
            return error
        finally:
            self._task = None


class Caller:
    """Executes calls. `run` lends it the current thread."""

    def __init__(self, function: Callable[[Any], Any], *, takes_batches: bool) -> None:
        self.is_shutting_down = False
        self._function = function
        self._takes_batches = takes_batches
        self._context = contextvars.copy_context()
        self._lock = threading.Lock()
        self._main: queue.SimpleQueue[Call] = queue.SimpleQueue()
        self._idle: list[queue.SimpleQueue[Call]] = []
        """The queues of the idle threads. The last one is used next, and that is the main thread's if it is idle."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._main_loop = _main_event_loop() if _is_async(function) else None
        if self._main_loop is None:
            self._idle.append(self._main)

    def run(self) -> None:
        """Execute calls until the process is stopped."""
        if self._main_loop is not None:
            self._main_loop.run_forever()
        else:
            self._work(self._main)

    def start(self, call: Call) -> None:
        """Execute a call in the background."""
        with self._lock:
            calls = self._idle.pop() if self._idle else None
        if calls is None:
            calls = queue.SimpleQueue()
            self._start_thread(partial(self._work, calls))
        calls.put(call)

    def _start_thread(self, target: Callable[[], None]) -> None:
        threading.Thread(target=target, daemon=True, context=self._context.copy()).start()

    def _work(self, calls: queue.SimpleQueue[Call]) -> None:
        while True:
            call = calls.get()
            results = self._results(call)
            if self.is_shutting_down:
                # The function may have caught Shutdown.
                raise Shutdown(0)
            for work in call.works:
                with contextlib.suppress(OSError):
                    remove_files(work)
            flush_streams()
            # The results bring the next run, which must find this thread idle.
            with self._lock:
                self._idle.insert(len(self._idle) if calls is self._main else 0, calls)
            call.on_results(results)

    def _results(self, call: Call) -> list[Result]:
        works = call.works
        if self._takes_batches and len(works) > 1:
            values = self._value(call, works)
            if isinstance(values, list):
                return [self._result(call, *pair) for pair in zip(works, values, strict=True)]
            if isinstance(values, SystemExit) or call.is_stopped:
                call.has_exited = not call.is_stopped
                return [self._result(call, work, values) for work in works]
            for work in works:
                remove_files(work, "output_dir")
        results: list[Result] = []
        for work in works:
            if (
                any(other.wants_restart for other in works[: len(results)])
                and results[-1].status >= 500
            ):
                # The process may be unusable, so another one gets the runs.
                call.has_exited = True
                results.append(results[-1])
                continue
            value = self._value(call, [work] if self._takes_batches else work)
            is_wrapped = self._takes_batches and isinstance(value, list)
            results.append(self._result(call, work, value[0] if is_wrapped else value))
        return results

    def _result(self, call: Call, work: Work, value: object) -> Result:
        if not isinstance(value, BaseException):
            return result_of(work, value)
        if isinstance(value, SystemExit):
            work.restart_worker()
        return Result(STOPPED) if call.is_stopped else failure_of(work, value)

    def _value(self, call: Call, argument: Work | list[Work]) -> Any:
        """Return the function's value, its complete stream, or its exception. For a batch, the value is a list."""
        try:
            if call.is_stopped:
                return Interrupted()
            if self._main_loop is not None:
                value = self._awaited(call, self._call_on_loop(call, argument))
            else:
                value = call.in_thread(lambda: self._call_in_thread(call, argument))
                if inspect.isawaitable(value) or inspect.isasyncgen(value):
                    value = self._awaited(call, self._resolved(call, value))
            if isinstance(argument, list) and not isinstance(value, BaseException):
                return _one_for_each(value, argument)
        except Shutdown:
            raise
        except BaseException as error:  # noqa: BLE001 - the function's failure is the run's result
            return error
        return value

    def _call_in_thread(self, call: Call, argument: Work | list[Work]) -> object:
        value = self._function(argument)
        if not inspect.isgenerator(value):
            return value
        return list(value) if self._takes_batches else _Stream(call).collect(value)

    async def _call_on_loop(self, call: Call, argument: Work | list[Work]) -> object:
        return await self._resolved(call, self._function(argument))

    async def _resolved(self, call: Call, value: Any) -> object:
        if inspect.isawaitable(value):
            value = await value
        if inspect.isasyncgen(value):
            if self._takes_batches:
                return [item async for item in value]
            return await _Stream(call).collect_async(value)
        if inspect.isgenerator(value) and not self._takes_batches:
            return _Stream(call).collect(value)
        return value

    def _awaited(self, call: Call, coroutine: Coroutine[Any, Any, object]) -> object:
        """Run a coroutine on the one event loop that all runs share, and wait for it."""
        with self._lock:
            if self._loop is None:
                self._loop = self._main_loop or asyncio.new_event_loop()
                if self._main_loop is None:
                    self._start_thread(self._loop.run_forever)
        return asyncio.run_coroutine_threadsafe(call.in_task(coroutine), self._loop).result()


class _Stream:
    """Passes on what a generator yields, and collects it as the run's stdout."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._data = bytearray()

    def collect(self, generator: Generator[object, Any, Any]) -> bytes:
        """Return all of the output."""
        with contextlib.closing(generator):
            for value in generator:
                self._add(value)
        return bytes(self._data)

    async def collect_async(self, generator: AsyncGenerator[object, Any]) -> bytes:
        """Return all of the output."""
        async with contextlib.aclosing(generator):
            async for value in generator:
                self._add(value)
        return bytes(self._data)

    def _add(self, value: object) -> None:
        if self._call.is_stopped:
            raise Interrupted
        piece = encoded_piece(value)
        self._data += piece
        if len(self._data) > MAX_STDOUT_BYTES:
            raise ValidationError(f"Stdout is limited to {MAX_STDOUT_BYTES >> 20} MiB.")
        if piece:
            self._call.on_output(piece)


def flush_streams() -> None:
    """Write out a line that has no end yet."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError, AttributeError):
            stream.flush()


def _one_for_each(values: Any, works: list[Work]) -> list[object]:
    if isinstance(values, str | bytes | dict) or len(values := list(values)) != len(works):
        raise TypeError(
            f"The function must return a list with one result for each of its {len(works)} runs."
        )
    return list(values)


def _is_async(function: Callable[[Any], Any]) -> bool:
    return any(
        inspect.iscoroutinefunction(target) or inspect.isasyncgenfunction(target)
        for target in (function, type(function).__call__)
    )


def _main_event_loop() -> asyncio.AbstractEventLoop | None:
    """Return the loop that the script has set up, or a new one. None if `serve` is blocking a loop in this thread."""
    try:
        loop = asyncio.get_event_loop()
    except RuntimeError:
        return asyncio.new_event_loop()
    if loop.is_running():
        return None
    return asyncio.new_event_loop() if loop.is_closed() else loop
