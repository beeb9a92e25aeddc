"""Deploying an old file from `postgres job` warns about what it undoes."""

import pytest

from tests.postgres.test_decisions import database, parsed
from tests.server.workloads.job_admission.test_scaled_counts import FILE, plan
from tests.support.server.network_world import two_clients


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"allow_from": "default/web"}, "attached jobs"),
        ({"members": 5}, "number of members"),
        ({"image": "pg:2"}, "image"),
        ({"retired_nodes": "node"}, "excluded nodes"),
    ],
)
async def test_an_old_file_warns_and_the_commands_themselves_do_not(change, named):
    old, new = parsed(database(id="db-1")), parsed(database(id="db-1", **change))
    async with two_clients() as (world, _, _):
        index = (await world.register(old, submission=FILE))["JobModifyIndex"]
        assert "this file" not in (await world.register(new, enforce_index=index))["Warnings"]
        assert "this file" not in (await world.register(new, submission=FILE))["Warnings"]
        expected = f"this file changes the database's {named};"
        assert expected in (await plan(world, old))["Warnings"]
        assert expected in (await world.register(old, submission=FILE))["Warnings"]
