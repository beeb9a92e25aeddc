"""How `var lock` waits for a lock that another process holds."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from nomadpy.cli.commands.variable_lock import _wait_for_change


@pytest.mark.parametrize(
    ("status", "variable", "blocks"),
    [(200, {"Lock": {"TTL": "15s"}}, True), (200, {"Lock": None}, False), (404, {}, False)],
)
def test_it_blocks_on_the_variables_index_only_while_the_lock_is_held(status, variable, blocks):
    client = Mock()
    client.raw.return_value = SimpleNamespace(
        status=status, body=json.dumps(variable), nomad_index=7
    )
    _wait_for_change(client, "/v1/var/lock")
    indexes = [call.kwargs["query"]["index"] for call in client.raw.call_args_list[1:]]
    assert indexes == ([7] if blocks else [])
