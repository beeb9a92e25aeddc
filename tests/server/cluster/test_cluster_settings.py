"""Cluster-wide settings in a simulated cluster."""

import msgspec
import pytest

from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.models import calls
from nomadpy.models.cluster.settings import (
    APPLIED_ATTRIBUTE,
    ClientSettingsRequest,
    ClusterSettingsChange,
    SettingsWrite,
)
from nomadpy.rpc.methods import cluster_settings as methods
from nomadpy.rpc.methods import keyring
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NomadError
from nomadpy.server.networking.web_certificates import orders
from nomadpy.server.networking.web_certificates.order_error import OrderError
from nomadpy.state.engine.table import values
from nomadpy.state.schema import CLUSTER_SETTINGS
from tests.support.server.routed_jobs import routed_job
from tests.support.server.server_world import running

ACME = {
    "acme.accept_terms": "true",
    "acme.directory": "https://ca.example/directory",
    "acme.eab_key_id": "id",
    "acme.eab_hmac_key": "hunter2",
}
BACKUPS = {
    "volume_backups.repository": "rest:https://user:hunter2@backups.example/",
    "volume_backups.password": "hunter2",
    "volume_backups.environment.AWS_SECRET_ACCESS_KEY": "hunter2",
}


async def change(world, **fields):
    await world.call(methods.UPDATE, SettingsWrite(change=ClusterSettingsChange(**fields)))


async def delivered(world, node, secret_id=""):
    request = ClientSettingsRequest(node_id=node.id, secret_id=secret_id or node.node.secret_id)
    return (await world.call(methods.FOR_CLIENT, request)).values


@pytest.fixture
def accounts(monkeypatch):
    """The settings of each ACME order."""
    used = []

    async def order(settings, *_):
        used.append(settings)
        raise OrderError("no A record")

    monkeypatch.setattr(orders, "order", order)
    return used


async def test_acme_starts_for_a_running_job_without_a_restart(accounts):
    async with running() as world:
        await world.register(routed_job("web", HostNames=["www.example.org"]))
        await world.settled()
        await change(world, set=ACME)
        (account,) = await world.until(lambda: accounts)
        assert (account.directory, account.eab_hmac_key) == (ACME["acme.directory"], "hunter2")


async def test_local_blocks_take_precedence_and_are_reported(accounts):
    local = AcmeBlock(directory="https://local.example", accept_terms=True)
    async with running(acme=local) as world:
        await world.node("n0", attributes={APPLIED_ATTRIBUTE: "local"})
        await world.node("n1")
        await change(world, set=ACME | BACKUPS)
        await world.register(routed_job("web", HostNames=["www.example.org"]))
        assert await world.until(lambda: accounts) == [local]
        status = await world.get(methods.READ)
        client, server = status["Warnings"]
        assert client.startswith("Client n0 ignores volume_backups.*")
        assert "ignores acme.*" in server
        assert status["PendingNodes"] == ["n1"]


async def test_secrets_are_encrypted_and_survive_key_rotation_and_failover():
    async with running(3) as world:
        node = await world.node()
        assert not (await node.heartbeat()).settings_index
        await change(world, set=ACME | BACKUPS)
        assert (await node.heartbeat()).settings_index
        rows = list(values(world.state.rows(CLUSTER_SETTINGS)))
        assert b"hunter2" not in msgspec.msgpack.encode([rows, await world.get(methods.READ)])

        key_id, leader = world.state.active_root_key().key_id, world.leader
        assert world.state.encrypted_with(key_id)
        await world.call(keyring.ROTATE, calls.Write(flags={"full": "true"}))
        await world.leading.crash(power=True)
        await world.has_leader(not_=leader)
        await world.until(lambda: world.state.root_key(key_id).state == "inactive")
        assert not world.state.encrypted_with(key_id)
        assert await delivered(world, node) == BACKUPS
        with pytest.raises(NomadError):
            await delivered(world, node, "wrong")


async def test_commands_host_paths_and_invalid_values_reject_the_whole_change():
    invalid = [
        ("acme.dns_hook", "/hunter2"),
        ("acme.ca_file", "/hunter2"),
        ("acme.ca_pem", "-----BEGIN CERTIFICATE-----\nhunter2\n-----END CERTIFICATE-----"),
        ("acme.accept_terms", "false"),
        ("volume_backups.password", ""),
        ("volume_backups.password", "hunter2\0"),
        ("volume_backups.password", "hunter2" * 3000),
        ("volume_backups.environment.PATH", "/hunter2"),
        ("volume_backups.environment.RESTIC_PASSWORD_COMMAND", "hunter2"),
        *(
            ("volume_backups.repository", f"{scheme}/hunter2")
            for scheme in ("", "local:", "sftp:", "rclone:", "rest:http+unix://")
        ),
    ]
    async with running() as world:
        for name, value in invalid:
            with pytest.raises(InvalidRequestError, match=f"^{name}") as error:
                await change(world, set=ACME | BACKUPS | {name: value})
            assert "hunter2" not in str(error.value)
        with pytest.raises(InvalidRequestError, match=r"requires acme\.accept_terms"):
            await change(world, set={"acme.email": "ops@example.org"})
        assert (await world.get(methods.READ))["Settings"] == {}


async def test_losing_the_backup_password_takes_force():
    async with running() as world:
        node = await world.node()
        await change(world, set=BACKUPS)
        await change(world, set=BACKUPS)
        for fields in ({"set": {"volume_backups.password": "new"}}, {"unset": ["volume_backups"]}):
            with pytest.raises(ConflictError, match="-force"):
                await change(world, **fields)
        await change(world, unset=["volume_backups"], force=True)
        assert await delivered(world, node) == {}


async def test_a_request_that_unsets_too_many_names_is_rejected():
    async with running() as world:
        with pytest.raises(InvalidRequestError, match="up to 100"):
            await change(world, unset=["acme"] * 101)
