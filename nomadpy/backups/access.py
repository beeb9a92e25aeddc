"""Use the storage from an agent without blocking it, and test that it allows what backups need."""

import asyncio
import concurrent.futures
import io
import threading
from collections.abc import Callable

from nomadpy.backups import layout
from nomadpy.backups.s3 import StorageError
from nomadpy.models.cluster.backup_calls import StorageCheck, TaskResult

CHECK_TIMEOUT_S = 40.0
"""Covers loading botocore on a busy host, and its attempts to connect."""
REQUEST_TIMEOUT_S = 25.0
"""For a few small requests that a person waits for."""


async def in_thread[T](work: Callable[[], T], url: str, timeout_s: float) -> T:
    """Run in a daemon thread, so that a stalled request neither occupies a scheduler thread nor delays shutdown."""
    future: concurrent.futures.Future[T] = concurrent.futures.Future()

    def run() -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(work())
            except Exception as error:  # noqa: BLE001 - raised in the waiting task
                future.set_exception(error)

    threading.Thread(target=run, name="backup", daemon=True).start()
    try:
        async with asyncio.timeout(timeout_s):
            return await asyncio.wrap_future(future)
    except TimeoutError as error:
        raise StorageError(
            f"the bucket {url} did not respond within {timeout_s:g}s; check the storage service and the network"
        ) from error


async def check_storage(_context: object, request: StorageCheck) -> TaskResult:
    """Write, read, list and delete an object."""
    storage, content = request.storage, request.id.encode()

    def probe() -> None:
        bucket, copy = layout.open_bucket(storage), io.BytesIO()
        key = layout.directory(storage, layout.CHECKS) + request.id
        bucket.upload(key, io.BytesIO(content))
        try:
            bucket.download(key, copy)
            if copy.getvalue() != content or key not in bucket.keys(key):
                raise StorageError(f"{storage.url} did not return the object that was just stored")
        finally:
            bucket.delete([key])

    # Without a key, botocore would use this host's own credentials.
    if invalid := next(layout.storage_errors(storage), ""):
        return TaskResult(error=invalid)
    try:
        await in_thread(probe, storage.url, CHECK_TIMEOUT_S)
    except (StorageError, OSError) as error:
        return TaskResult(error=str(error))
    return TaskResult(passed=True)
