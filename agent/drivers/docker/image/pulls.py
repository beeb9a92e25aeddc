"""Share one pull of an image among all tasks that need it.

A pull is canceled when the last waiting task stops or times out. If it fails with one task's credentials, it is
retried with another's.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.engine import EngineError
from nomadpy.agent.drivers.docker.image.progress import PullProgress
from nomadpy.hcl.durations import format_duration
from nomadpy.runtime import logs
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

PROGRESS_S = 10.0
"""The delay before the first progress event. Each later delay triples, because a task keeps only ten events."""
_TIMEOUT_FACTOR = 3

Report = Callable[[str], None]
"""Emits a task event with the given message."""

Fetch = Callable[[str, str], AsyncIterator[dict[str, Any]]]
"""Pulls an image by name and credentials, yielding the daemon's messages."""


class Pulls:
    """The active pulls on one daemon. idle_s: how long a pull may stall."""

    def __init__(self, fetch: Fetch, idle_s: float) -> None:
        self._fetch = fetch
        self._idle_s = idle_s
        self._running: dict[str, _Pull] = {}

    async def pull(
        self,
        name: str,
        header: str,
        *,
        limit_s: float,
        tell: Report,
        quiet: bool = False,
        own_access: bool = False,
    ) -> None:
        """Return when the image was pulled. header: the credentials in the daemon's format, "" for none.

        quiet: the image is cached, so no progress is reported unless a layer is downloaded.
        own_access: a concurrent pull counts only if it used the same credentials. Raises DriverError.
        """
        pull = None
        try:
            async with asyncio.timeout(limit_s):
                while True:
                    pull = self._running.get(name)
                    if pull is None:
                        pull = _Pull(name, header, self._fetch, self._idle_s)
                        self._running[name] = pull
                    error = await self._outcome(pull, _Listener(tell, quiet=quiet))
                    if error is None and (pull.header == header or not own_access):
                        return
                    if error is not None and pull.header == header:
                        raise error
        except TimeoutError as cause:
            progress = f" ({pull.progress_text()})" if pull else ""
            raise DriverError(
                f"Failed to pull `{name}`: exceeded image_pull_timeout of "
                f"{format_duration(round(limit_s * SECOND))}{progress}. Raise it in the task's config "
                "or in the docker plugin",
                recoverable=True,
            ) from cause

    async def close(self) -> None:
        """Cancel all pulls."""
        for pull in list(self._running.values()):
            await pull.cancel()
        self._running.clear()

    async def _outcome(self, pull: _Pull, listener: _Listener) -> DriverError | None:
        """Wait for a shared pull and return its error, if any."""
        try:
            return await pull.wait(listener)
        finally:
            if self._running.get(pull.name) is pull and not pull.is_wanted:
                # The next caller starts a new pull instead of joining one that is being canceled.
                del self._running[pull.name]
                await pull.cancel()


class _Listener:
    """A task waiting for a pull. It gets an event when the pull starts, followed by progress events."""

    def __init__(self, tell: Report, *, quiet: bool) -> None:
        self._report_progress = tell
        self._quiet = quiet
        self._started_s = self._due_s = 0.0
        self._pause_s = PROGRESS_S

    def begin(self, name: str, now_s: float) -> None:
        self._started_s, self._due_s = now_s, now_s + PROGRESS_S
        if not self._quiet:
            self._report_progress(f"Downloading image {name}")

    def hear(self, name: str, progress: PullProgress, now_s: float) -> None:
        if self._quiet and progress.downloads:
            self._quiet = False
            self._report_progress(f"Downloading image {name}")
        elif now_s >= self._due_s:
            self._quiet = False
            self._pause_s *= _TIMEOUT_FACTOR
            self._due_s = now_s + self._pause_s
            self._report_progress(f"Downloading image {name}: {progress.text(now_s)}")

    def end(self, name: str, now_s: float) -> None:
        if now_s - self._started_s >= PROGRESS_S:
            elapsed = format_duration(round(now_s - self._started_s) * SECOND)
            self._report_progress(f"Downloaded image {name} in {elapsed}")


class _Pull:
    """One pull and the tasks waiting for it."""

    def __init__(self, name: str, header: str, fetch: Fetch, idle_s: float) -> None:
        self.name = name
        self.header = header
        self._fetch = fetch
        self._idle_s = idle_s
        self._loop = asyncio.get_running_loop()
        self._progress = PullProgress(self._loop.time())
        self._listeners: list[_Listener] = []
        # It ends with its last listener, so no single call's task group can own it.
        self._task = self._loop.create_task(self._run(), name=f"docker-pull {name}")

    @property
    def is_wanted(self) -> bool:
        """Whether the pull is still running and a task is waiting for it."""
        return bool(self._listeners) and not self._task.done()

    def progress_text(self) -> str:
        return self._progress.text(self._loop.time())

    async def wait(self, listener: _Listener) -> DriverError | None:
        """Wait for the pull to finish and return its error, if any."""
        self._listeners.append(listener)
        listener.begin(self.name, self._loop.time())
        try:
            # Unlike awaiting the task, this keeps it running if only this listener is canceled.
            await asyncio.wait([self._task])
        finally:
            self._listeners.remove(listener)
        if self._task.cancelled():
            return DriverError(
                f"Failed to pull `{self.name}`: the client is shutting down", recoverable=True
            )
        error = self._task.exception()
        if error is None:
            listener.end(self.name, self._loop.time())
            return None
        if isinstance(error, DriverError):
            return error
        raise error

    async def cancel(self) -> None:
        """Cancel the pull. The daemon stops downloading unless another client needs the image."""
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _run(self) -> None:
        log.info("pulling image", image=self.name)
        latest: dict[object, object] = {}
        try:
            async with asyncio.timeout(self._idle_s) as activity:
                async for message in self._fetch(self.name, self.header):
                    now_s = self._loop.time()
                    # The containerd image store repeats a layer's status even when no byte arrives.
                    status = message.get("status"), message.get("progressDetail")
                    if latest.get(message.get("id")) != status:
                        latest[message.get("id")] = status
                        activity.reschedule(now_s + self._idle_s)
                    self._progress.take(message)
                    for listener in self._listeners:
                        listener.hear(self.name, self._progress, now_s)
        except TimeoutError as cause:
            idle = format_duration(round(self._idle_s * SECOND))
            raise DriverError(
                f"Failed to pull `{self.name}`: the download stalled. No data was received within "
                f"pull_activity_timeout of {idle} ({self.progress_text()}). Check the connection to "
                "the registry",
                recoverable=True,
            ) from cause
        except EngineError as cause:
            raise DriverError(
                f"Failed to pull `{self.name}`: {cause.message}", recoverable=True
            ) from cause
