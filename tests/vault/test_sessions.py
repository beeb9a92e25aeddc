"""Tokens, leases, outages and agent restarts, through a whole agent on virtual time."""

import asyncio
import pickle

import pytest

from nomadpy.agent.vault import saved_session
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.models.jobs.task_blocks import Secret, Vault
from tests.support.agent.template_world import template, templated
from tests.support.vault.vault_world import VaultWorld, using_vault

KV = '{{ with secret "secret/app" }}{{ .Data.data.password }}{{ end }}'
USER = '{{ with secret "database/creds/app" }}{{ .Data.username }}{{ end }}'
PKI = '{{ with pkiCert "pki/issue/web" "common_name=a.test" }}{{ .%s }}{{ end }}'


async def stays_valid(world, alloc, seconds, file="local/0"):
    """Check every five seconds that the file names a valid lease. Return the names."""
    names = {}
    for _ in range(seconds // 5):
        name = (await world.file(alloc, file)).strip()
        assert world.vault.leases[name].is_valid(), (name, world.events(alloc))
        names[name] = None
        await asyncio.sleep(5)
    return list(names)


@pytest.mark.parametrize(
    ("block", "variables", "file"),
    [
        (Vault(), {"VAULT_TOKEN": "token-1"}, "token-1"),
        (Vault(namespace="a"), {"VAULT_TOKEN": "token-1", "VAULT_NAMESPACE": "a"}, "token-1"),
        (Vault(env=False, disable_file=True), {}, None),
    ],
)
async def test_the_vault_block_decides_how_the_task_gets_its_token(block, variables, file):
    world, alloc = VaultWorld(), using_vault(KV, block=block)
    async with world.running():
        await world.run(alloc)
        assert await world.file(alloc, "secrets/vault_token") == file
        assert await world.file(alloc, "local/0") == "hush-1"
    assert {k: v for k, v in world.driver.configs[0].env.items() if "VAULT" in k} == variables
    namespaces = {
        request.namespace for request in world.vault.requests if request.path != "sys/seal-status"
    }
    assert namespaces == {block.namespace or ""}


async def test_a_changed_secret_restarts_the_task_and_an_unchanged_one_does_not():
    world, alloc = VaultWorld(), using_vault(KV)
    async with world.running():
        await world.run(alloc)
        await asyncio.sleep(1000)
        assert (world.starts(), world.vault.count("secret/data/app")) == (1, 4)
        world.vault.secrets["app"] = {"password": "hush-2"}
        await asyncio.sleep(300)
        assert (world.starts(), await world.file(alloc, "local/0")) == (2, "hush-2")
        del world.vault.secrets["app"]
        await world.until_event(alloc, "was not updated: missing secret secret/app")
        assert (world.starts(), await world.file(alloc, "local/0")) == (2, "hush-2")
    assert world.vault.count("login") == 1


async def test_credentials_are_renewed_and_replaced_before_their_maximum_ttl():
    world, alloc = VaultWorld(), using_vault(USER)
    world.vault.user_ttl_s, world.vault.user_max_s, world.vault.token_ttl_s = 120, 500, 200
    async with world.running():
        await world.run(alloc)
        assert await stays_valid(world, alloc, 1100) == ["user-1", "user-2", "user-3"]
    assert (world.starts(), world.vault.count("login")) == (3, 1)


async def test_a_certificate_and_its_key_are_renewed_together_before_they_expire():
    world, alloc = VaultWorld(), using_vault(PKI % "Cert", PKI % "Key", change_mode="noop")
    async with world.running():
        await world.run(alloc)
        await asyncio.sleep(3000)
        assert await stays_valid(world, alloc, 700) == ["certificate-1", "certificate-2"]
        assert await world.file(alloc, "local/1") == "key of certificate-2\n"


async def test_a_restarted_agent_keeps_the_token_and_the_leases_without_storing_them():
    world, alloc = VaultWorld(), using_vault(USER, KV, PKI % "Cert")
    world.vault.user_ttl_s = world.vault.token_ttl_s = 100
    async with world.running():
        await world.run(alloc)
    stored = pickle.dumps(vars(world.state))
    stored += await world.directories.read(alloc.id, "task", saved_session.FILE)
    assert [word for word in (b"token-1", b"user-1", b"hush-1") if word in stored] == []
    for _ in range(3):
        async with world.running():
            assert await stays_valid(world, alloc, 100) == ["user-1"]
    assert (world.starts(), list(world.vault.leases)) == (1, ["token-1", "certificate-1", "user-1"])


async def test_a_task_that_overwrites_its_saved_session_only_gets_a_new_token():
    world, alloc = VaultWorld(), using_vault(USER)
    async with world.running():
        await world.run(alloc)
    await world.directories.write(alloc.id, "task", saved_session.FILE, b"x", mode=0, user="")
    async with world.running():
        await world.until_file(alloc, "local/0", "user-2")
        await world.servers.until(lambda: world.starts() == 2)
    assert world.driver.configs[-1].env["VAULT_TOKEN"] == "token-2"


@pytest.mark.parametrize(("status", "reason"), [("sealed", "is sealed"), ("down", "refused")])
async def test_during_an_outage_running_tasks_continue_and_new_ones_wait(status, reason):
    world, old, new = VaultWorld(), using_vault(USER, KV), using_vault(KV, number=2)
    world.vault.user_ttl_s = 1000
    async with world.running():
        await world.run(old)
        world.vault.status, before = status, len(world.vault.requests)
        world.servers.want(new)
        await asyncio.sleep(900)
        (waiting,) = [event for event in world.events(new) if "Vault" in event]
        (outage,) = [event for event in world.events(old) if "Vault" in event]
        assert waiting.startswith("Waiting for a Vault token")
        assert reason in waiting
        assert reason in outage
        assert len(world.vault.requests) - before < 200
        assert world.servers.node.attributes["vault.accessible"] == "false"
        assert world.servers.node.attributes["vault.version"]
        assert world.starts() == 1
        world.vault.status = "up"
        await world.run(new)
        assert await stays_valid(world, old, 300) == ["user-1"]
        assert world.events(old)[-1] == "Vault is available again"


@pytest.mark.slow
async def test_a_task_can_restart_and_its_agent_too_during_an_outage():
    world, alloc = VaultWorld(), using_vault(USER, KV)
    async with world.running() as agent:
        await world.run(alloc)
        world.vault.status = "down"
        await agent.sync.runners[alloc.id].restart()
        await world.servers.until(lambda: world.starts() == 2)
    async with world.running():
        await asyncio.sleep(100)
        assert (world.starts(), world.driver.live()) == (2, ["task"])


async def test_after_an_outage_that_outlasts_the_token_the_task_restarts_once():
    world, alloc = VaultWorld(), using_vault(USER)
    world.vault.user_ttl_s = world.vault.token_ttl_s = 100
    async with world.running():
        await world.run(alloc)
        world.vault.status = "down"
        await asyncio.sleep(400)
        assert (world.starts(), world.driver.live()) == (1, ["task"])
        world.vault.status = "up"
        await asyncio.sleep(90)
        assert await stays_valid(world, alloc, 200) == ["user-2"]
    assert world.starts() == 2


@pytest.mark.parametrize(
    ("mode", "starts", "signals"), [("restart", 2, []), ("signal", 1, ["SIGUSR1"]), ("noop", 1, [])]
)
async def test_a_token_at_its_maximum_ttl_is_replaced_with_its_leases(mode, starts, signals):
    block = Vault(change_mode=mode, change_signal="SIGUSR1")
    world, alloc = VaultWorld(), using_vault(USER, block=block, change_mode="noop")
    world.vault.token_ttl_s, world.vault.token_max_s = 100, 250
    async with world.running():
        await world.run(alloc)
        assert await stays_valid(world, alloc, 350) == ["user-1", "user-2"]
        assert await world.file(alloc, "secrets/vault_token") == "token-2"
        assert (world.starts(), world.driver.running()[0].signals) == (starts, signals)


async def test_a_template_follows_the_token_unless_the_job_sets_its_own():
    text, quiet = '{{ env "VAULT_TOKEN" }}', {"block": Vault(change_mode="noop")}
    world, alloc = VaultWorld(), using_vault(text, change_mode="noop", **quiet)
    own = using_vault(text, env={"VAULT_TOKEN": "mine"}, number=2, **quiet)
    world.vault.token_ttl_s, world.vault.token_max_s = 100, 150
    async with world.running():
        await world.run(alloc)
    assert b"token-1" not in pickle.dumps(vars(world.state))
    async with world.running():
        assert await stays_valid(world, alloc, 200) == ["token-1", "token-2"]
        await world.run(own)
        assert await world.file(own, "local/0") == "mine"


async def test_a_revoked_token_or_lease_is_replaced():
    world, alloc = VaultWorld(), using_vault(USER, KV)
    async with world.running():
        await world.run(alloc)
        world.vault.leases["user-1"].expires_s = 0
        await asyncio.sleep(310)
        assert (await world.file(alloc, "local/0"), world.vault.count("login")) == ("user-2", 1)
        world.vault.leases["token-1"].expires_s = 0
        await asyncio.sleep(330)
        assert await stays_valid(world, alloc, 10) == ["user-3"]


@pytest.mark.parametrize("is_renewable", [True, False])
async def test_a_token_that_may_expire_is_replaced_only_at_the_next_start(is_renewable):
    world, alloc = VaultWorld(), using_vault(block=Vault(allow_token_expiration=is_renewable))
    world.vault.token_ttl_s, world.vault.is_renewable = 60, is_renewable
    async with world.running() as agent:
        await world.run(alloc)
        await asyncio.sleep(200)
        assert (world.starts(), world.vault.count("auth/")) == (1, 1)
        await agent.sync.runners[alloc.id].restart()
        await world.servers.until(lambda: world.starts() == 2)
    assert world.driver.configs[-1].env["VAULT_TOKEN"] == "token-2"


async def test_leases_are_renewed_while_the_task_waits_and_not_after_it_has_stopped():
    world, alloc = VaultWorld(), using_vault(USER, KV.replace("app", "later"))
    world.vault.user_ttl_s = world.vault.token_ttl_s = 60
    async with world.running():
        world.servers.want(alloc)
        await world.until_event(alloc, "waiting for secret secret/later")
        assert await stays_valid(world, alloc, 200) == ["user-1"]
        world.vault.secrets["later"] = {"password": "x"}
        await world.run(alloc)
        world.servers.change(alloc.id, desired_status="stop")
        await asyncio.sleep(100)
        assert not any(lease.is_valid() for lease in world.vault.leases.values())


async def test_allocations_of_one_job_share_no_token_or_credentials():
    world, first, second = VaultWorld(), using_vault(USER), using_vault(USER, number=2)
    async with world.running():
        await world.run(first)
        await world.run(second)
        assert [await world.file(alloc, "local/0") for alloc in (first, second)] == [
            "user-1",
            "user-2",
        ]
    assert world.vault.leases["user-2"].parent is world.vault.leases["token-2"]


def secret_block(path, **config):
    return using_vault(secrets=[Secret(name="s", provider="vault", path=path, config=config)])


@pytest.mark.parametrize(
    ("alloc", "words"),
    [
        (using_vault(block=Vault(role="no")), 'role "no" could not be found'),
        (using_vault(block=Vault(cluster="other")), 'cluster "other" is not configured'),
        (templated(template(KV)), "no vault block"),
        (using_vault('{{ secret "secret/denied" }}'), "403: permission denied"),
        (using_vault('{{ secret "a/../sys/mounts" }}'), "invalid Vault path"),
        (using_vault('{{ secret "a/%2e%2e/sys/mounts" }}'), "relative segment"),
        (using_vault('{{ secret "auth/cert/login" "" }}'), "agent's client certificate"),
        (using_vault(PKI.replace("a.test", "hush.invalid") % "Cert"), "[redacted] not allowed"),
        (using_vault(KV.replace("password", "password | parseInt")), "parseInt"),
        (using_vault(KV.replace(".Data", 'secret "a" .Data')), "must have the form key=value"),
        (
            using_vault(
                '{{ range loop 20 }}{{ $_ := secret (print "secret/big?version=" .) }}{{ end }}'
            ),
            "larger than 16 MiB",
        ),
        (secret_block("secret/nothing"), "no secret exists at 'secret/nothing'"),
        (secret_block("secret/app", engine="pki"), 'engine must be "kv" or "kv_v2"'),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_task_that_cannot_start_reports_why_without_revealing_secrets(alloc, words):
    world = VaultWorld(VaultCluster(enabled=True, cert_file="agent.pem"))
    world.vault.denied.add("secret/data/denied")
    world.vault.secrets["big"] = {"a": "x" * (1 << 20)}
    async with world.running():
        world.servers.want(alloc)
        await world.until_event(alloc, words, within_s=20)
    assert world.starts() == 0
    reports = str(world.servers.reports)
    assert [word for word in ("hush", "token-1", "jwt-of") if word in reports] == []
