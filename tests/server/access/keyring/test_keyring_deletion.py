"""A root key is deleted only once nothing needs it, or by force."""

import pytest

from nomadpy.models.calls import VariableApply
from nomadpy.rpc.methods import keyring, variables
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.server.server_world import running


async def test_a_key_that_is_active_or_encrypts_a_variable_is_kept():
    async with running() as world:
        key_id = world.state.active_root_key().key_id
        await world.call(variables.APPLY, VariableApply(op="set", path="app", items={"k": "v"}))
        with pytest.raises(InvalidRequestError, match="ID is required"):
            await world.write(keyring.DELETE)
        with pytest.raises(InvalidRequestError, match="active root key"):
            await world.write(keyring.DELETE, key_id, flags={"force": "true"})
        await world.write(keyring.ROTATE)
        with pytest.raises(InvalidRequestError, match="in use"):
            await world.write(keyring.DELETE, key_id)
        await world.write(keyring.DELETE, key_id, flags={"force": "true"})
        assert world.state.root_key(key_id) is None
