"""Jobs that use Vault without an identity are listed, and task schedules are rejected."""

from typing import Any

import pytest

from nomadpy.rpc.methods import allocs, operator
from nomadpy.runtime.errors import DefiniteError, NotFoundError
from tests.support.server.server_world import job, running


def with_vault(name: str, *identities: str, cluster: str = "") -> dict[str, Any]:
    """A job whose task has a vault block and these identities."""
    spec = job(name)
    task = spec["TaskGroups"][0]["Tasks"][0]
    task["Vault"] = {"Cluster": cluster, "Role": "r"}
    task["Identities"] = [
        {"Name": identity, "Audience": ["vault.io"], "TTL": 10**12} for identity in identities
    ]
    return spec


async def test_jobs_without_an_identity_for_their_vault_are_listed() -> None:
    async with running() as world:
        await world.register(job("plain"))
        await world.register(with_vault("ready", "vault_default"))
        await world.register(with_vault("bare"))
        await world.register(with_vault("other", "vault_default", cluster="second"))
        result = await world.get(operator.VAULT_IDENTITIES)
        assert [row["ID"] for row in result["JobsWithoutVaultIdentity"]] == ["bare", "other"]
        assert (result["OutdatedNodes"], result["VaultTokens"]) == ([], [])


async def test_task_schedule_is_rejected_as_an_enterprise_feature() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job())
        await world.settled()
        (alloc,) = node.wanted()
        for method in (allocs.SCHEDULE_STATE, allocs.SET_SCHEDULE_STATE):
            with pytest.raises(DefiniteError, match="Enterprise only"):
                await world.read(method, alloc.id)
            with pytest.raises(NotFoundError, match="alloc not found"):
                await world.read(method, "0" * 36)
