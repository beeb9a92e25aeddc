"""The built-in mode, which reads KV secrets from variables, and the rules for its paths."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.jobspec import vault_paths
from nomadpy.jobspec.template.inputs import TemplateError, vault_path
from nomadpy.models.jobs.task_blocks import Vault
from tests.support.agent.template_world import template, templated
from tests.support.vault.vault_world import BUILTIN, VaultWorld, using_vault

KV = '{{ with secret "kv/data/app.conf" }}{{ .Data.data.password }}{{ end }}'


async def test_a_secret_follows_its_variable_and_is_read_with_the_tasks_identity():
    world, alloc = VaultWorld(BUILTIN), using_vault(KV, block=Vault(role="admin", namespace="a"))
    async with world.running():
        world.servers.want(alloc)
        await world.until_event(alloc, "variable vault/kv/app~2Econf, which does not exist")
        for password in ("one", "two"):
            world.catalog.put("vault/kv/app~2Econf", password=password)
            await world.until_file(alloc, "local/0", password)
    readers = {(read.options.token, read.options.namespace) for read in world.catalog.reads}
    assert readers == {("web/task", "default")}
    assert "VAULT_TOKEN" not in world.driver.configs[0].env
    attributes = world.servers.node.attributes
    assert attributes["vault.builtin"] == attributes["vault.kv_v1.old"] == "true"


async def test_the_vault_block_is_optional():
    world, alloc = VaultWorld(BUILTIN), templated(template(KV))
    world.catalog.put("vault/kv/app~2Econf", password="one")
    async with world.running():
        await world.run(alloc)
        assert await world.file(alloc, "local/out") == "one"


@pytest.mark.parametrize(
    ("call", "words"),
    [
        ('secret "kv/denied"', 'path "vault/kv/denied" { capabilities = ["read"] }'),
        ('secret "database/creds/app"', "other than KV requires a real Vault"),
        ('secret "kv/app" "a=b"', "a write requires a real Vault"),
        ('secret "kv/app?version=2"', "a specific version requires a real Vault"),
        ('pkiCert "pki/issue/web"', "issuing certificates requires a real Vault"),
        (f'secret "kv/{"." * 50}a"', "longer than 128 characters"),
    ],
)
async def test_unsupported_requests_are_explained(call, words):
    world, alloc = VaultWorld(BUILTIN), using_vault(f"{{{{ {call} }}}}")
    world.catalog.denied.add("vault/kv/denied")
    async with world.running():
        world.servers.want(alloc)
        await world.until_event(alloc, words, within_s=20)
    assert world.starts() == 0


@pytest.mark.parametrize(
    ("path", "variable"),
    [
        ("kv/data/app", "vault/kv/app"),
        ("kv/app", "vault/kv/app"),
        ("kv/data", "vault/kv/data"),
        ("kv/database/app", "vault/kv/database/app"),
        ("old/data/app", "vault/old/data/app"),
        ("older/data/app", "vault/older/app"),
        ("old/new/data/é~", "vault/old/new/~C3~A9~7E"),
    ],
)
def test_the_longest_mount_decides_which_variable_a_path_names(path, variable):
    assert vault_paths.builtin_path(path, {"old": 1, "old/new": 2}).variable == variable


@given(st.text())
def test_escaping_is_reversible_and_gives_only_what_variable_paths_allow(text):
    assert re.fullmatch(r"[a-zA-Z0-9_~/-]*", vault_paths.escape(text))
    assert vault_paths.unescape(vault_paths.escape(text)) == text


@given(st.text("a./?% \n~"))
def test_a_path_is_rejected_or_stays_below_the_prefix(text):
    try:
        path = vault_path(text)
    except TemplateError:
        return
    variable = vault_paths.builtin_path(path.partition("?")[0], {}).variable
    assert re.fullmatch(r"vault(/[^/.]+)+", variable)
