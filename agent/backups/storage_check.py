"""Test a destination with each client that a node uses, because they differ in regions, CAs and proxies."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path

from nomadpy.agent.volumes.backups.restic import Repository, restic_version
from nomadpy.backups import access, layout
from nomadpy.config.integrations.cluster_settings import volume_backups_block
from nomadpy.models.cluster.backup_calls import StorageCheck, TaskResult
from nomadpy.runtime.errors import NomadError


async def check_node(request: StorageCheck) -> TaskResult:
    """Write with botocore, and then read with the database relay and with restic."""
    deadline_s = asyncio.get_running_loop().time() + access.CHECK_TIMEOUT_S
    if (result := await access.check_storage(None, request)).error:
        return result
    # botocore is loaded by now, so this does not block the event loop.
    from nomadpy.agent.backups.relay import check_upstream

    storage, program = request.storage, "the database relay"
    try:
        async with asyncio.timeout_at(deadline_s):
            await check_upstream(storage)
            if not (version := await restic_version()):
                return TaskResult(
                    passed=True, note="install restic, or its volumes cannot be backed up"
                )
            program = f"restic {version}"
            block = volume_backups_block(layout.volume_settings(storage, password=request.id))
            with tempfile.TemporaryDirectory() as cache:
                # This fails unless the bucket confirms that there is no such repository.
                await Repository(block, Path(cache), f"{request.id}.check", "").backups()
    except (NomadError, OSError) as error:
        return TaskResult(
            error=f"{program} cannot use {layout.endpoint(storage)} in the region {storage.region} "
            f"({str(error) or 'it timed out'}); check AWS_ENDPOINT_URL, AWS_REGION and AWS_CA_BUNDLE"
        )
    return result
