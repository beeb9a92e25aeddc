"""Until an upgrade is finalized, snapshots name only the tables that the previous release has."""

import msgspec
import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.calls import Read, Write
from nomadpy.rpc.methods import operator
from nomadpy.state.persistence import persist
from nomadpy.state.persistence.checksum import checksum
from nomadpy.state.persistence.format_9 import _TABLES_BY_FORMAT
from tests.support.server.server_world import running


@pytest.mark.parametrize(("held", "tables"), _TABLES_BY_FORMAT.items())
async def test_a_snapshot_names_no_newer_table_even_after_a_restore(held, tables):
    async with running(log_formats=(1, held)) as world:
        server = world.leader.server
        async with server.open(operator.SNAPSHOT_SAVE, Read()) as stream:
            await stream.receive()
            saved = await stream.receive()
        async with server.open(operator.SNAPSHOT_RESTORE, Write()) as stream:
            await stream.send(saved)
            await stream.finish()
            await stream.receive()
        state = world.state
    chunks = list(persist.write(state))
    _section, _version, header = msgspec.msgpack.decode(chunks[0][4:])
    assert set(header["table_indexes"]) == tables
    assert checksum(persist.read(chunks, SCHEMA).snapshot) == checksum(state)
