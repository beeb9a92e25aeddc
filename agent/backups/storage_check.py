"""Test a destination as this node uses it: with requests that the leader has signed."""

import asyncio

import aiohttp

from nomadpy.agent.volumes.backups.restic import restic_version
from nomadpy.backups import access, layout, signed_requests
from nomadpy.backups.s3 import StorageError
from nomadpy.models.cluster.backup_calls import StorageCheck, TaskResult
from nomadpy.runtime.network.http_proxy import route


async def check_node(request: StorageCheck) -> TaskResult:
    """Write, read and delete an object."""
    if not request.signed:
        return TaskResult(note="it was not tested, because the leader has an earlier version")
    try:
        async with asyncio.timeout(access.CHECK_TIMEOUT_S):
            await send_checks(request)
    except (StorageError, TimeoutError) as error:
        storage = request.storage
        return TaskResult(
            error=f"cannot use {layout.endpoint(storage)} in the region {storage.region} "
            f"({str(error) or 'it timed out'}); check AWS_ENDPOINT_URL, AWS_REGION and AWS_CA_BUNDLE"
        )
    note = "" if await restic_version() else "install restic, or its volumes cannot be backed up"
    return TaskResult(passed=True, note=note)


async def send_checks(request: StorageCheck) -> None:
    """Raises StorageError."""
    content, ca_pem = request.id.encode(), request.storage.ca_pem
    await asyncio.to_thread(signed_requests.client_context, ca_pem)
    async with signed_requests.new_session() as session:
        for signed in request.signed:
            body, via = content if signed.method == "PUT" else None, route(signed.url)
            try:
                async with signed_requests.send(session, signed, ca_pem, body) as response:
                    if response.status >= 300:
                        code = await signed_requests.error_code(response)
                        raise StorageError(f"{code}, HTTP {response.status}{via}")
                    if signed.method == "GET" and await response.read() != content:
                        raise StorageError("it did not return the object that was just stored")
            except (aiohttp.ClientError, OSError, ValueError) as error:
                raise StorageError(type(error).__name__ + via) from None
