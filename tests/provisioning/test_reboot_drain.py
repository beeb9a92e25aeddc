"""The drain of `cluster reboot` leaves an operator's own drain alone."""

from unittest.mock import Mock

import pytest

from nomadpy.models.nodes.node import REBOOT_DRAIN_KEY, Node
from nomadpy.provisioning import maintenance


def client_of_drained_node(meta):
    node = {
        "SchedulingEligibility": "ineligible",
        "LastDrain": {"Status": "complete", "Meta": meta},
        "Events": [{"Subsystem": "Drain", "Message": "Node drain complete"}],
    }
    return Mock(**{"get.return_value": node})


@pytest.mark.parametrize("is_own", [True, False])
def test_a_reboot_ends_only_its_own_drain(is_own):
    client = client_of_drained_node({REBOOT_DRAIN_KEY: "true"} if is_own else {})
    with maintenance.drained(client, Node(id="n", name="h1")):
        client.put.reset_mock()
    assert [call.args[1] for call in client.put.mock_calls] == [{"MarkEligible": True}] * is_own
    assert client.warn.called != is_own


def test_a_reboot_continues_once_an_operators_drain_has_emptied_the_node():
    assert maintenance.drain_problem(client_of_drained_node({}), "n") == ""
