"""Templates give the files that Nomad 1.11.3 wrote with a real Vault."""

import pytest

from nomadpy.jobspec import vault_paths
from nomadpy.models.jobs.task_blocks import Secret, Vault
from tests.support.agent.template_world import template, templated
from tests.support.vault import comparison
from tests.support.vault.vault_world import BUILTIN, RECORDED, ReplayedVault, VaultWorld

BLOCKS = [
    Secret(name=block["Name"], provider="vault", path=block["Path"], config=block.get("Config"))
    for block in comparison.SECRET_BLOCKS
]


async def files(world, templates, *extra_args):
    blocks = [template(text, f"secrets/{name}") for name, text in templates.items()]
    alloc = templated(*blocks, vault=Vault(role="all"), secrets=BLOCKS, env=comparison.ENV)
    async with world.running():
        await world.run(alloc)
        files = {
            name: await world.file(alloc, f"secrets/{name}") for name in (*templates, *extra_args)
        }
    return files | {"env": world.driver.configs[0].env["FROM_BLOCKS"]}


@pytest.mark.slow
async def test_with_vault_the_requests_and_the_files_are_nomads():
    world = VaultWorld(vault=ReplayedVault())
    assert await files(world, comparison.TEMPLATES, "vault_token") == RECORDED["files"]
    assert world.vault.unexpected == []


async def test_the_built_in_mode_produces_the_same_files_for_kv_secrets():
    world = VaultWorld(BUILTIN)
    for mount, secrets in (("secret", comparison.VERSION_2), ("old", comparison.VERSION_1)):
        for key, data in secrets.items():
            path = f"vault/{mount}/{vault_paths.escape(key)}"
            world.catalog.put(path, **vault_paths.to_items(data))
    expected = {name: RECORDED["files"][name] for name in (*comparison.KV_TEMPLATES, "env")}
    assert await files(world, comparison.KV_TEMPLATES) == expected
    assert world.vault.requests == []
