"""Which host `cluster replace` revokes."""

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.models.cluster.hosts import HostAgent
from nomadpy.models.cluster.trust import RevocationStub
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.replacement import OldHost, find_old_host


def agent(agent_id):
    return HostAgent(id=agent_id, name="h2", role=agent_id.partition("-")[0], online=False)


def member(agent_id, address="10.0.0.2"):
    return Member(agent_id, "h2", address, "", is_server=False, is_up=False)


@pytest.mark.parametrize("wanted", ["h2", "root@10.0.0.2", "client-o"])
def test_a_server_that_autopilot_removed_is_still_replaced_by_a_server(wanted):
    agents = [agent("client-old"), agent("client-before-reinstall"), agent("server-old")]
    assert find_old_host(wanted, agents, [member("client-old")], [], []) == OldHost(
        "h2", "server-old", "client-old"
    )


def test_a_rerun_does_not_mistake_a_successor_with_the_same_name_for_the_old_host():
    revoked = [
        RevocationStub(
            id=f"{kind}-{index}",
            kind=kind,
            name="h2",
            serial="",
            keys=[],
            revoke_time="",
            create_index=index,
        )
        for index in (9, 5)
        for kind in ("server", "client")
    ]
    old = find_old_host(
        "h2", [agent("client-new")], [member("client-new")], revoked, ["client-new"]
    )
    assert old == OldHost("h2", "server-9", "client-9", is_revoked=True)


@pytest.mark.parametrize(
    ("wanted", "error"), [("h2", "Several hosts"), ("cli", "No other"), ("", "No other")]
)
def test_an_ambiguous_or_unknown_host_is_rejected(wanted, error):
    ids = ["client-a", "client-b"]
    with pytest.raises(CliError, match=error):
        find_old_host(wanted, list(map(agent, ids)), list(map(member, ids)), [], [])
