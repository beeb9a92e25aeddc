"""Notice that the storage does not respond. restic and botocore wait or retry for minutes without reporting that."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import aiohttp

from nomadpy.backups.s3 import StorageError
from nomadpy.models.cluster.backups import BUCKET_OUTAGE
from nomadpy.runtime.network.http_proxy import ProxyRule

PROBE_INTERVAL_S = 5.0
PROBE_TIMEOUT_S = 10.0
_PROXY_FAILURES = (407, 502, 504)

_problems: dict[object, str] = {}


async def probe(endpoint: str, proxies: ProxyRule | None = None) -> str:
    """Return a message if the service sends no response, or "". An error status is a response too.

    proxies: by default, this process's rule.
    """
    rule = proxies or ProxyRule.from_environment()
    problem = f"{BUCKET_OUTAGE} at {endpoint}{rule.route(endpoint)}; check the storage service and the network"
    try:
        proxy = rule.proxy_for(endpoint)
        async with (
            asyncio.timeout(PROBE_TIMEOUT_S),
            aiohttp.ClientSession() as session,
            # This sends no credentials and uses only the status, so it needs no CA.
            session.head(endpoint, ssl=False, proxy=proxy) as response,
        ):
            return problem if proxy and response.status in _PROXY_FAILURES else ""
    except aiohttp.ClientSSLError:
        pass  # The service may require a client certificate.
    except TimeoutError, aiohttp.ClientConnectorError, aiohttp.ClientHttpProxyError:
        return problem
    except aiohttp.ClientError, ValueError:
        pass  # It rejected the anonymous request.
    return ""


def current() -> str:
    """Return the outage that a `watched` block in this process is waiting out, or ""."""
    return max(_problems.values(), default="")


@contextlib.asynccontextmanager
async def watched(
    endpoint: str, patience_s: float, proxies: ProxyRule | None = None
) -> AsyncIterator[None]:
    """Probe the service while the block runs. After an outage of `patience_s`, cancel it and raise StorageError."""
    deadline = asyncio.timeout(None)

    async def watch() -> None:
        while endpoint:
            await asyncio.sleep(PROBE_INTERVAL_S)
            problem = await probe(endpoint, proxies)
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
