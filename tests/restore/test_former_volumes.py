"""A database's volumes from before a restore are not reported as unprotected."""

import pytest

from nomadpy.models.calls import VariableApply
from nomadpy.pki.keyring import Keyring
from nomadpy.rpc.methods import variables
from nomadpy.server.applications.backups.inventory import Inventory
from tests.support.server.volume_storage import storage


@pytest.mark.parametrize(("history", "is_listed"), [("", True), ("db-0000000a@1", False)])
async def test_only_the_volumes_of_a_former_id_are_left_out(history, is_listed):
    async with storage() as s:
        await s.create(name="db-0000000a", parameters={"uid": "5432"})
        items = {"id": "db-0000000b", "history": history}
        await s.world.call(
            variables.APPLY, VariableApply(path="nomad/jobs/db/postgres", op="set", items=items)
        )
        listed = Inventory(s.world.state, Keyring(None), 0, {}).items
        assert any(item.kind == "volume" for item in listed) == is_listed
