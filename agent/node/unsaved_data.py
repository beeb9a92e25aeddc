"""Report an imported container that seems to keep data outside its volumes."""

import asyncio
import posixpath
import re
from collections.abc import Iterable, Mapping

from nomadpy.agent.drivers.base import Driver, DriverError, ListsChanges
from nomadpy.agent.hooks.base import HookedTask, HookState, TaskHook
from nomadpy.models.jobs.stack_meta import UNSAVED_DATA_EVENT, UNSAVED_DATA_TEXT, is_converted
from nomadpy.runtime import logs
from nomadpy.runtime.printable import one_line

log = logs.get(__name__)

_FIRST_CHECK_S, _MAX_INTERVAL_S = 20, 6 * 3600
_DATA = re.compile(
    r"(.*?/(?:data|uploads))/.*\.\w+"
    r"|(.*)/(?:[^/]+\.(?:db|sqlite3?|rdb|aof|wt)(?:-wal)?|PG_VERSION|ibdata1)"
)
_DISPOSABLE = re.compile(
    r"^/(etc|run|usr/lib|var/run)/|/\.?(tmp|cache|logs?|pki|node_modules|site-packages)/|\.(pyc|pid|lock|log|sock)$"
)


def data_directories(changed: Iterable[str]) -> list[str]:
    """Return the directories in which the changed paths look like databases or uploads."""
    matches = (_DATA.fullmatch(path) for path in changed if not _DISPOSABLE.search(path))
    return sorted({match[1] or match[2] or "/" for match in matches if match})


class UnsavedDataHook(TaskHook):
    """Docker may walk all of a container's files to list its changes, so the checks back off."""

    name = "unsaved-data"

    def __init__(self, drivers: Mapping[str, Driver]) -> None:
        self._drivers = drivers
        self._checking = asyncio.Lock()

    async def run(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        driver, job = self._drivers.get(subject.task.driver), subject.alloc.job
        if not (job and is_converted(job.meta) and isinstance(driver, ListsChanges)):
            return
        wait_s, reported = _FIRST_CHECK_S, ""
        while True:
            await asyncio.sleep(wait_s)
            wait_s = min(4 * wait_s, _MAX_INTERVAL_S)
            try:
                async with self._checking:
                    changed = await driver.changed_paths(f"{subject.alloc.id}/{subject.task.name}")
                    message = await asyncio.to_thread(_describe, subject, changed)
            except (DriverError, OSError) as error:
                log.warning("failed to list changes", alloc=subject.alloc.id, error=str(error))
                continue
            if message not in ("", reported):
                subject.say(reported := message, kind=UNSAVED_DATA_EVENT)


def _describe(subject: HookedTask, changed: list[str]) -> str:
    name, sentences = subject.task.name, []
    for path in data_directories(changed)[:3]:
        volume = f'add a volume such as "{name}-{posixpath.basename(path)}:{path}"'
        advice = "move it to a directory with a volume" if path == "/" else volume
        sentences.append(f"{UNSAVED_DATA_TEXT.format(path)}: save the data, and {advice}.")
    return one_line(" ".join(sentences))[:1000]
