"""How `cluster reboot` handles a database switchover that fails."""

import contextlib
from unittest.mock import MagicMock, Mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.operations import reboot


@pytest.mark.parametrize(
    ("failures", "is_primary", "attempts"),
    [(1, [True, True], 2), (1, [True, False], 1), (3, [True] * 3, 3)],
    ids=["retried", "moved regardless", "stops the reboot"],
)
def test_a_failed_switchover_is_retried_while_the_host_has_the_primary(
    monkeypatch, failures, is_primary, attempts
):
    switch = Mock(side_effect=[CliError("The switchover failed.")] * failures + [None])
    monkeypatch.setattr(reboot, "switch_over", switch)
    database = MagicMock(has_primary_on=Mock(side_effect=is_primary))
    with pytest.raises(CliError) if failures == 3 else contextlib.nullcontext():
        reboot.Reboot._switch_over(Mock(options=reboot.RebootOptions()), Mock(), Mock(), database)
    assert switch.call_count == attempts
