"""What one namespace can do to another through CSI, and where secrets go."""

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.csi.plugin import PluginRef, node_instance
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.jobs.job import CSIMountOptions
from nomadpy.rpc.methods import METHODS, csi, jobs
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
    ValidationError,
)
from nomadpy.simulator.csi.scenario import database_job, plugin_job
from nomadpy.simulator.csi.storage import BLOCK
from tests.support.server.acl_world import Operator, managed
from tests.support.server.csi_world import csi_world

SECRETS = {
    "secrets": {"password": "hunter2"},
    "mount_options": CSIMountOptions(mount_flags=["password=swordfish"]),
}


async def test_secrets_reach_the_plugin_and_nothing_else():
    async with csi_world(1) as w:
        w.storage.failing["ControllerPublishVolume"] = "INTERNAL"
        created = await w.create("db", **SECRETS)
        await w.world.register(database_job("db"))
        await w.until(lambda: "[REDACTED]" in w.waiting())
        responses = [created, await w.world.get(csi.GET, "db"), await w.world.get(csi.LIST)]
        stored = [
            w.world.state.csi_volume("default", "db"),
            w.world.state.csi_attachments("default", "db"),
        ]
        w.storage.failing.clear()
        host = await w.writer()
        visible = msgspec.msgpack.encode([responses, stored, w.live(), host.state.records()])
        assert b"hunter2" not in visible
        assert b"swordfish" not in visible
        staged = next(request for _, name, request in w.storage.calls if name == "NodeStageVolume")
        assert staged["secrets"] == {"password": "hunter2"}
        assert staged["volume_capability"]["mount"]["mount_flags"] == ["password=swordfish"]


async def test_secrets_survive_an_update_that_omits_them_and_a_full_key_rotation():
    async with csi_world(1) as w:
        await w.create("db", **SECRETS)
        await w.create("db", name="renamed")
        old = w.world.state.active_root_key().key_id
        await w.world.write(METHODS["Keyring.Rotate"], flags={"full": "true"})
        await w.until(lambda: not w.world.state.encrypted_with(old))
        await w.world.call(csi.DELETE, calls.CSISecretWrite(id="db"))
        assert w.storage.calls[-1][1:] == (
            "DeleteVolume",
            {"volume_id": "ext-db", "secrets": {"password": "hunter2"}},
        )


async def test_another_namespace_cannot_reach_a_volume_or_take_over_its_plugin():
    async with csi_world(1) as w:
        await w.namespace("other")
        await w.create("db")
        with pytest.raises(ConflictError, match="already registered in another namespace"):
            await w.create("mine", namespace="other", method=csi.REGISTER, external_id="ext-db")
        with pytest.raises(ConflictError, match="already registered in another namespace"):
            await w.create("mine", namespace="other", name="db")
        with pytest.raises(NotFoundError):
            options = WriteOptions(namespace="other")
            await w.world.call(csi.DELETE, calls.CSISecretWrite(id="ext-db", options=options))
        node = w.world.state.node(w.clients[0].node_id)
        assert node_instance(w.world.state, node, PluginRef("other", BLOCK)) is None
        await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id=BLOCK, purge=True))
        with pytest.raises(ValidationError, match="belongs to another namespace"):
            await w.world.register(plugin_job(BLOCK), namespace="other")


async def test_invalid_volumes_are_rejected_by_name():
    async with csi_world(1) as w:
        await w.create("db")
        for fields, message in (
            ({"volume_id": "../x"}, "invalid ID"),
            ({"requested_capabilities": []}, "at least one capability"),
            ({"requested_capacity_min": 2, "requested_capacity_max": 1}, "exceeds capacity_max"),
            ({"parameters": {"x": "y" * 70_000}}, "larger than 64 KiB"),
            ({"plugin_id": "none"}, 'no CSI plugin named "none"'),
            ({"snapshot_id": "s"}, "does not support snapshots"),
            ({"namespace": "none"}, "does not exist"),
        ):
            with pytest.raises(NomadError, match=message):
                await w.create(**{"volume_id": "new", **fields})
        with pytest.raises(InvalidRequestError, match=r"parameters of .* cannot be changed"):
            await w.create("db", parameters={"x": "y"})
        assert len(w.calls("CreateVolume")) == 1


@pytest.mark.parametrize(
    ("job", "sufficient"),
    [
        (plugin_job(BLOCK), 'capabilities = ["csi-register-plugin"] }'),
        (database_job("db"), '} plugin { policy = "read" }'),
    ],
)
async def test_the_write_policy_alone_does_not_allow_csi_jobs(job, sufficient):
    async with managed() as root:
        start = 'namespace "default" {\n policy = "write"\n'
        await root.policy("lacking", start + "}")
        await root.policy("enough", start + sufficient.replace("} ", "}\n"))
        denied, allowed = [
            Operator(root.world, (await root.token(name))["SecretID"])
            for name in ("lacking", "enough")
        ]
        with pytest.raises(PermissionDeniedError):
            await denied.write(jobs.REGISTER, calls.JobWrite(job=job))
        await allowed.write(jobs.REGISTER, calls.JobWrite(job=job))
