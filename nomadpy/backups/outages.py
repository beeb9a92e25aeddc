"""Notice that the storage does not respond. restic and botocore wait or retry for minutes without reporting that."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

import aiohttp

from nomadpy.backups.s3 import StorageError
from nomadpy.models.cluster.backups import BUCKET_OUTAGE

PROBE_INTERVAL_S = 5.0
PROBE_TIMEOUT_S = 10.0

_problems: dict[object, str] = {}


async def probe(endpoint: str) -> str:
    """Return a message if the service sends no response, or "". An error status is a response too."""
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S), aiohttp.ClientSession() as session:
            # This sends no credentials and uses nothing from the response, so it needs no CA.
            (await session.head(endpoint, ssl=False)).close()
    except aiohttp.ClientSSLError:
        pass  # The service may require a client certificate.
    except (TimeoutError, aiohttp.ClientConnectorError):
        return f"{BUCKET_OUTAGE} at {endpoint}; check the storage service and the network"
    except (aiohttp.ClientError, ValueError):
        pass  # It rejected the anonymous request.
    return ""


def current() -> str:
    """Return the outage that a `watched` block in this process is waiting out, or ""."""
    return max(_problems.values(), default="")


@contextlib.asynccontextmanager
async def watched(endpoint: str, patience_s: float) -> AsyncIterator[None]:
    """Probe the service while the block runs. After an outage of `patience_s`, cancel it and raise StorageError."""
    deadline = asyncio.timeout(None)

    async def watch() -> None:
        while endpoint:
            await asyncio.sleep(PROBE_INTERVAL_S)
            problem = await probe(endpoint)
            if deadline.expired():
                return
            _problems[deadline] = problem
            if not problem:
                deadline.reschedule(None)
            elif deadline.when() is None:
                deadline.reschedule(asyncio.get_running_loop().time() + patience_s)

    try:
        async with deadline, asyncio.TaskGroup() as group:
            watcher = group.create_task(watch(), name="storage probe")
            yield
            watcher.cancel()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    except TimeoutError:
        raise StorageError(_problems[deadline]) from None
    finally:
        _problems.pop(deadline, None)
