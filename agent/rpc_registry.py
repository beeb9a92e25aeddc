"""Register a node's RPC handlers, and guard the calls that arrive while the agent starts or stops."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Protocol

import msgspec

from nomadpy.rpc.dispatch import Handler, StreamHandler
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.runtime.errors import ConnectionLostError, DefiniteError


class Registry(Protocol):
    """The part of the RPC dispatcher that registers handlers."""

    def register[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], handler: Handler[Q, R]
    ) -> None:
        """Serve a method of rpc/methods/."""
        ...

    def register_stream[Q: msgspec.Struct](
        self, method: StreamMethod[Q], handler: StreamHandler[Q]
    ) -> None:
        """Serve a streaming method."""
        ...


class _GuardedRegistry(ABC):
    """A Registry that wraps each handler before it passes it on."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry

    def register[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], handler: Handler[Q, R]
    ) -> None:
        """See Registry."""
        self._registry.register(method, self._guarded(handler))

    def register_stream[Q: msgspec.Struct](
        self, method: StreamMethod[Q], handler: StreamHandler[Q]
    ) -> None:
        """See Registry."""
        self._registry.register_stream(method, self._guarded(handler))

    @abstractmethod
    def _guarded[**P, T](self, handler: Callable[P, Awaitable[T]]) -> Callable[P, Awaitable[T]]: ...


class AfterRestore(_GuardedRegistry):
    """A Registry whose handlers wait for `restored`, and fail with status 503 after `timeout_s`.

    A restarted agent listens before it has loaded its state, while servers may still see it as ready.
    """

    def __init__(self, registry: Registry, restored: asyncio.Event, timeout_s: float) -> None:
        super().__init__(registry)
        self._restored = restored
        self._timeout_s = timeout_s

    def _guarded[**P, T](self, handler: Callable[P, Awaitable[T]]) -> Callable[P, Awaitable[T]]:
        async def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
            try:
                async with asyncio.timeout(self._timeout_s):
                    await self._restored.wait()
            except TimeoutError as cause:
                raise DefiniteError(
                    "the client just started and has not loaded its allocations yet: try again",
                    status=503,
                ) from cause
            return await handler(*args, **kwargs)

        return wrapper


class UntilStop(_GuardedRegistry):
    """A Registry for calls that start or poll background work, which the agent cancels when it stops.

    The outcome of such a call then says nothing about the work, so the caller is told to try again.
    """

    def __init__(self, registry: Registry, is_stopping: Callable[[], bool]) -> None:
        super().__init__(registry)
        self._is_stopping = is_stopping

    def _guarded[**P, T](self, handler: Callable[P, Awaitable[T]]) -> Callable[P, Awaitable[T]]:
        async def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
            self._check()
            try:
                reply = await handler(*args, **kwargs)
            except Exception:
                self._check()
                raise
            self._check()
            return reply

        return wrapper

    def _check(self) -> None:
        if self._is_stopping():
            raise ConnectionLostError("the client is shutting down: try again")
