"""A release is written only over the row that its writer saw."""

import pytest
from msgspec.structs import replace

from nomadpy.feature_state.releases.commands import ReleaseWrite
from nomadpy.feature_state.releases.releases import newest
from nomadpy.runtime.errors import ConflictError
from tests.support.server.release_world import stack, web


async def test_a_stale_write_does_not_overwrite_a_newer_release():
    async with stack() as app:
        await app.submit(web(1))
        stale = newest(app.world.state, "default", "app")
        current = await app.result()
        propose = app.world.leader.server.core.propose
        row = replace(stale, release=replace(stale.release, notes=("written",)))
        for replaces in (0, stale.release.modify_index):
            with pytest.raises(ConflictError, match="has just changed"):
                await propose(ReleaseWrite(row=row, replaces=replaces))
        assert (app.release.status, app.release.notes) == (current.status, ())
        await propose(ReleaseWrite(row=row, replaces=app.release.modify_index))
        assert app.release.notes == ("written",)
