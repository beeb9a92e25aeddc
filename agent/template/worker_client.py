"""Render templates in worker processes that start on demand and exit when idle."""

from typing import Protocol

from nomadpy.agent.hooks.base import SetupError
from nomadpy.agent.template.messages import Rendered, RenderRequest
from nomadpy.jobspec.template import limits
from nomadpy.subprocesses.pool import WorkerEndedError, WorkerPool, WorkerStartError

MAX_PROCESSES = 4
IDLE_S = 60.0


class Renderer(Protocol):
    """Renders templates."""

    async def render(self, request: RenderRequest) -> Rendered:
        """Render a template. Raises SetupError if the renderer is unavailable."""
        ...

    async def close(self) -> None:
        """Stop any worker processes."""
        ...


class DirectRenderer:
    """Renders in the caller's thread: for simulations and tests."""

    async def render(self, request: RenderRequest) -> Rendered:
        """See Renderer."""
        # Load the template engine only when it is needed.
        from nomadpy.agent.template.rendering import render

        return render(request)

    async def close(self) -> None:
        """See Renderer."""


class ProcessRenderer:
    """Renders in separate processes; see worker.py."""

    def __init__(self, *, max_s: float = limits.MAX_SECONDS, idle_s: float = IDLE_S) -> None:
        """max_s: the render timeout. idle_s: a worker's idle timeout."""
        self._max_s = max_s
        self._workers = WorkerPool(
            "nomadpy.agent.template.worker",
            Rendered,
            processes=MAX_PROCESSES,
            max_s=max_s,
            idle_s=idle_s,
            max_bytes=16 * limits.MAX_OUTPUT,
        )

    async def render(self, request: RenderRequest) -> Rendered:
        """See Renderer."""
        try:
            return await self._workers.request(request)
        except TimeoutError:
            return Rendered(error=f"rendering timed out after {self._max_s:g} s")
        except WorkerEndedError:
            return Rendered(error="the renderer process exited")
        except WorkerStartError as cause:
            raise SetupError(
                f"the renderer process failed to start: {cause}", recoverable=True
            ) from cause

    async def close(self) -> None:
        """See Renderer."""
        await self._workers.close()
