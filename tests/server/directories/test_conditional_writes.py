"""Check-and-set, and directory records, in a simulated cluster. tests/directory covers each route over HTTP."""

import asyncio

import pytest

from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.cluster.directory import (
    ClusterPlanCall,
    ClusterPlanRequest,
    DirectoryRecord,
    DirectoryWrite,
)
from nomadpy.models.cluster.settings import ClusterSettingsChange, SettingsWrite
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import cluster_settings, directories, namespaces
from nomadpy.runtime.errors import ConflictError, NomadError
from tests.support.server.server_world import running


def write(description, **options):
    namespace = Namespace(name="shop", description=description)
    return calls.NamespaceWrite(namespace=namespace, options=WriteOptions(**options))


async def test_of_many_writes_that_expect_one_version_exactly_one_succeeds():
    async with running() as world:
        for _ in ("create", "update"):
            stored = world.state.namespace("shop")
            index = stored.modify_index if stored else 0
            writes = [world.call(namespaces.UPSERT, write(str(n), cas=index)) for n in range(5)]
            results = await asyncio.gather(*writes, return_exceptions=True)
            [winner] = [n for n, result in enumerate(results) if not isinstance(result, Exception)]
            assert sum(isinstance(result, ConflictError) for result in results) == 4
            assert world.state.namespace("shop").description == str(winner)


async def test_a_retried_conditional_write_returns_its_first_result():
    async with running() as world:
        first = await world.call(namespaces.UPSERT, write("a", cas=0, request_id="once"))
        second = await world.call(namespaces.UPSERT, write("a", cas=0, request_id="once"))
        assert first.index == second.index


async def test_an_object_that_was_deleted_and_created_again_has_another_version():
    async with running() as world:
        index = (await world.call(namespaces.UPSERT, write("a"))).index
        await world.call(namespaces.DELETE, calls.Write(id="shop"))
        with pytest.raises(ConflictError, match="it was deleted after you read it"):
            await world.call(namespaces.UPSERT, write("b", cas=index))
        await world.call(namespaces.UPSERT, write("a"))
        with pytest.raises(ConflictError, match="it was changed after you read it"):
            await world.call(
                namespaces.DELETE, calls.Write(id="shop", options=WriteOptions(cas=index))
            )
        assert world.state.namespace("shop")


@pytest.mark.parametrize(
    ("method", "call"),
    [
        (namespaces.UPSERT, write("a", cas=0)),
        (directories.PLAN, ClusterPlanCall(request=ClusterPlanRequest())),
        (directories.RECORD, DirectoryWrite(record=DirectoryRecord(name="a", declared=["b/c"]))),
        (
            cluster_settings.UPDATE,
            SettingsWrite(change=ClusterSettingsChange(set={"audit.enabled": "true"})),
        ),
    ],
    ids=("cas", "plan", "record", "audit"),
)
async def test_an_upgrade_must_be_finalized_first(method, call):
    async with running(log_formats=(1, 15)) as world:
        with pytest.raises(NomadError, match="cluster finalize"):
            await world.call(method, call)
        assert world.state.namespace("shop") is None
