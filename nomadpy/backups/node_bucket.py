"""Send a server's own requests on behalf of a node, without a thread or a botocore client for each."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from urllib.parse import quote

import aiohttp

from nomadpy.backups import layout, signed_requests, trash
from nomadpy.backups.signed_requests import NO_SUCH_KEY, sign
from nomadpy.models.cluster.backup_calls import SignedRequest
from nomadpy.models.cluster.backups import Storage
from nomadpy.runtime.errors import DeadlineError, InvalidRequestError
from nomadpy.runtime.network.http_proxy import route

_CONCURRENCY = 16


@contextlib.asynccontextmanager
async def node_bucket(storage: Storage, node_id: str, now_ns: int) -> AsyncIterator[NodeBucket]:
    """Raises DeadlineError if the storage is unreachable."""
    await asyncio.to_thread(signed_requests.client_context, storage.ca_pem)
    try:
        async with signed_requests.new_session() as session:
            yield NodeBucket(session, storage, node_id, now_ns)
    except (aiohttp.ClientError, OSError, ValueError) as error:
        endpoint = layout.endpoint(storage)
        raise DeadlineError(
            f"a server cannot reach {endpoint}{route(endpoint)}: {type(error).__name__}"
        ) from None


class NodeBucket:
    """What a server does in the bucket for one of a node's calls. Methods raise InvalidRequestError if the storage rejects them."""

    def __init__(
        self, session: aiohttp.ClientSession, storage: Storage, node_id: str, now_ns: int
    ) -> None:
        self._session = session
        self._storage = storage
        self._node_id = node_id
        self._now_ns = now_ns

    async def has(self, key: str) -> bool:
        """Unlike HEAD, a GET of this small file distinguishes a missing bucket."""
        return await self._request(sign(self._storage, "GET", key), key) is not None

    async def keep_copy(self, key: str) -> bool:
        """Copy an object to the trash, and return whether it exists."""
        storage = self._storage
        target = trash.key_for(storage, key, self._node_id, self._now_ns)
        source = {"x-amz-copy-source": quote(f"/{layout.bucket_name(storage)}/{key}")}
        body = await self._request(sign(storage, "PUT", target, {}, source), key)
        # A copy can fail after S3 has sent the status 200.
        if body is not None and b"CopyObjectResult" not in body:
            raise DeadlineError(f"the storage failed to copy {key} to the trash")
        return body is not None

    async def discard(self, keys: Sequence[str]) -> None:
        """Move objects to the trash."""
        for start in range(0, len(keys), _CONCURRENCY):
            moves = map(self._move, keys[start : start + _CONCURRENCY])
            for result in await asyncio.gather(*moves, return_exceptions=True):
                if result is not None:
                    raise result

    async def _move(self, key: str) -> None:
        if await self.keep_copy(key):
            await self._request(sign(self._storage, "DELETE", key), key)

    async def _request(self, signed: SignedRequest, key: str) -> bytes | None:
        """Return the body, or None if the object does not exist."""
        async with signed_requests.send(self._session, signed, self._storage.ca_pem) as response:
            if response.status < 300:
                return await response.read()
            if (code := await signed_requests.error_code(response)) == NO_SUCH_KEY:
                return None
        error = DeadlineError if response.status >= 500 else InvalidRequestError
        raise error(f"the storage rejected a request for {key}: {code} (HTTP {response.status})")
