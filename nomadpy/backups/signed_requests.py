"""Sign single S3 requests, and send them. A host that gets one learns the key's ID, but not its secret."""

import contextlib
import functools
import hashlib
import re
import ssl
from collections.abc import AsyncIterable, AsyncIterator, Mapping
from urllib.parse import quote, urlencode

import aiohttp
from yarl import URL
lazy from botocore.auth import S3SigV4Auth
lazy from botocore.awsrequest import AWSRequest
lazy from botocore.credentials import Credentials

from nomadpy.backups import layout
from nomadpy.backups.s3 import CONNECT_TIMEOUT_S, READ_TIMEOUT_S
from nomadpy.models.cluster.backup_calls import SignedRequest
from nomadpy.models.cluster.backups import Storage
from nomadpy.pki.pem import verifying_context
from nomadpy.runtime.network.http_proxy import proxy_for

DIGEST = "x-amz-content-sha256"
NO_SUCH_KEY = "NoSuchKey"
RESPONSE_HEADERS = ("content-length", "content-range", "content-type", "etag", "last-modified")


def sign(
    storage: Storage,
    method: str,
    key: str,
    query: Mapping[str, str] | None = None,
    headers: Mapping[str, str] | None = None,
) -> SignedRequest:
    """The storage accepts only the body whose digest is in the DIGEST header, by default an empty one.

    The first call imports botocore, which blocks.
    """
    signed = {DIGEST: hashlib.sha256().hexdigest(), **(headers or {})}
    path = quote(f"/{layout.bucket_name(storage)}/{key}")
    url = f"{layout.endpoint(storage)}{path}?{urlencode(query or {}, quote_via=quote)}"
    credentials = Credentials(storage.access_key_id, storage.secret_access_key)
    signer = S3SigV4Auth(credentials, "s3", storage.region or layout.DEFAULT_REGION)
    signer.payload = lambda _: signed[DIGEST]
    request = AWSRequest(method, url.removesuffix("?"), signed)
    signer.add_auth(request)
    return SignedRequest(method=method, url=request.url, headers=dict(request.headers.items()))


def new_session() -> aiohttp.ClientSession:
    """Return a session that changes neither requests nor responses."""
    return aiohttp.ClientSession(
        timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_TIMEOUT_S, sock_read=READ_TIMEOUT_S),
        auto_decompress=False,
        skip_auto_headers=("Accept-Encoding", "Content-Type"),
    )


@contextlib.asynccontextmanager
async def send(
    session: aiohttp.ClientSession,
    request: SignedRequest,
    ca_pem: str,
    body: AsyncIterable[bytes] | aiohttp.StreamReader | bytes | None = None,
) -> AsyncIterator[aiohttp.ClientResponse]:
    """Raises aiohttp.ClientError, OSError and ValueError."""
    async with session.request(
        request.method,
        URL(request.url, encoded=True),
        headers=request.headers,
        data=body,
        ssl=client_context(ca_pem),
        allow_redirects=False,
        proxy=proxy_for(request.url),
    ) as response:
        yield response


async def error_code(response: aiohttp.ClientResponse) -> str:
    """Return only the code of a failed response, because the rest can quote the access key and the signed request."""
    code = re.search(rb"<Code>(\w{1,64})</Code>", await response.content.read(4096))
    if code:
        return code[1].decode()
    return NO_SUCH_KEY if response.status == 404 else "StorageError"


def only(headers: Mapping[str, str], names: tuple[str, ...]) -> dict[str, str]:
    """Return the headers with these names."""
    return {name: headers[name] for name in names if name in headers}


@functools.lru_cache(maxsize=2)
def client_context(ca_pem: str) -> ssl.SSLContext:
    """The first call loads the system's CAs, which blocks."""
    return verifying_context(cadata=ca_pem or None)
