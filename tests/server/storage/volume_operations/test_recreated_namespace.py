"""A team cannot reach the volume backups of an earlier namespace with the same name until an operator allows it."""

import random

import pytest
from msgspec.structs import replace

from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls.volume_backups import VolumeBackupsReply
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.rpc.methods import host_volumes, namespaces
from nomadpy.runtime.errors import NotFoundError
from tests.support.server.acl_world import managed
from tests.support.server.server_world import body
from tests.support.server.volume_storage import ATTRIBUTES, WRITER, StorageNode


class NodeWithOldBackup(StorageNode):
    def backups(self, request):
        assert not request.delete
        return VolumeBackupsReply(
            backups=[VolumeBackup(id="0", time=1, volume_id="gone", reason="manual")]
        )


async def test_earlier_backups_are_hidden_until_they_are_adopted():
    async with managed(isolate_namespace_history=True) as admin:
        world = admin.world
        await admin.write(namespaces.UPSERT, calls.NamespaceWrite(namespace=Namespace(name="red")))
        await admin.policy(
            "red",
            'namespace "red" { capabilities = ["host-volume-write"] }\nhost_volume "*" { policy = "write" }',
        )
        team = WriteOptions(namespace="red", token=(await admin.token("red"))["SecretID"])
        node = await world.node()
        node.node = replace(node.node, attributes=node.node.attributes | ATTRIBUTES)
        await node.register()
        storage = NodeWithOldBackup(node, [7], random.Random(0), {"lost": 0, "task": 0})
        async with node.attached(storage.dispatcher, world.servers[0].address):
            volume = HostVolume(
                name="data", namespace="red", plugin_id="mkdir", requested_capabilities=[WRITER]
            )
            await world.call(
                host_volumes.CREATE, calls.HostVolumeWrite(volume=volume, options=team)
            )
            await storage.report()
            for token, count in ((team.token, 0), (admin.secret, 1)):
                read = calls.Read(
                    id=storage.offered, options=QueryOptions(namespace="red", token=token)
                )
                assert len(body(await world.call(host_volumes.LIST_BACKUPS, read))) == count
            request = calls.Write(id=storage.offered, flags={"backup": "0"}, options=team)
            for method in (host_volumes.RESTORE, host_volumes.DELETE_BACKUP):
                with pytest.raises(NotFoundError, match="-adopt-history red"):
                    await world.call(method, request)
            adopted = Namespace(name="red", history_start=0)
            await admin.write(namespaces.UPSERT, calls.NamespaceWrite(namespace=adopted))
            await world.call(host_volumes.RESTORE, request)
            await world.until(lambda: storage.data == 7)
