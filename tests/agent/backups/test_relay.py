"""A database's relay while an upgrade from 0.5 can be undone, when its node still has the storage key."""

import asyncio
import hashlib
import socket
from types import SimpleNamespace

import aiohttp
import pytest

from nomadpy.agent.backups.relay import Relay
from nomadpy.models.cluster.backup_calls import RelayGrant
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.server.applications.backups.secrets import new_secrets
from tests.backups.test_backup_warnings import storage
from tests.support.s3_servers import s3_server

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


async def test_it_signs_a_databases_requests_without_the_servers():
    with s3_server() as s3, socket.create_server(("127.0.0.1", 0)) as listening:
        bucket = s3.new_bucket()
        secrets = new_secrets(storage(s3, f"s3://{bucket}"), None, SystemEntropy())
        grant = RelayGrant(
            storage=secrets.storage,
            repositories="postgres/red",
            tls_pem=secrets.relay_certificate + secrets.relay_key,
        )
        listening.setblocking(False)
        servers = SimpleNamespace(grant=lambda _: asyncio.sleep(0, grant))
        serving = asyncio.create_task(Relay("red", "db-1", servers).serve(listening))
        base = f"https://127.0.0.1:{listening.getsockname()[1]}/{bucket}/"
        own = "postgres/red/backup/db-1/backup.info"

        async def send(method, path, body=b""):
            headers = {"x-amz-content-sha256": hashlib.sha256(body).hexdigest()}
            async with (
                aiohttp.ClientSession() as session,
                session.request(
                    method, base + path, data=body, headers=headers, ssl=False
                ) as reply,
            ):
                return reply.status, await reply.read()

        try:
            assert (await send("PUT", own, b"info"))[0] == 200
            assert await send("GET", own) == (200, b"info")
            assert (await send("PUT", own.replace("db-1", "db-2"), b"info"))[0] == 403
            assert (await send("POST", "?delete", f"<Key>{own}</Key>".encode()))[0] == 200
            assert s3.keys(bucket) == []
        finally:
            serving.cancel()
            await asyncio.wait([serving])
