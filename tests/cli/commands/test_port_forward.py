"""Which instance `port-forward` chooses."""

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.port_forward import _Forwarder
from nomadpy.models.network.service_tags import ELECTED_TAG


def choose(passing, current="", tags=()):
    forwarder = _Forwarder(None, "db", "")
    forwarder._alloc_id = current
    rows = {key: {"Status": "" if key in passing else "failure", "Tags": tags} for key in "abc"}
    return forwarder._choose([{"ID": key, "Name": key} for key in rows], rows)


def test_it_keeps_an_instance_only_while_that_passes_its_checks():
    assert [choose("bc"), choose("bc", current="c"), choose("b", current="c")] == ["b", "c", "b"]


def test_it_reaches_a_broken_service_for_debugging_but_never_a_replica(capsys):
    assert choose("") == "a"
    assert "Warning" in capsys.readouterr().err
    with pytest.raises(CliError, match="failing over"):
        choose("", tags=[ELECTED_TAG])
