"""Whether a host operation may stop server a, given the servers' health report and the list of hosts."""

from unittest.mock import Mock

import pytest

from nomadpy.api_client.errors import ApiError
from nomadpy.provisioning.remote import quorum
from tests.provisioning.test_plans import host, servers


def problem(monkeypatch, peers, *, removed="", hosts=(), name="a"):
    report = Mock(servers=peers, missing_servers=servers(removed))
    monkeypatch.setattr(quorum, "health_report", lambda _: report)
    get = Mock(side_effect=[hosts if isinstance(hosts, Exception) else {"Agents": list(hosts)}])
    return quorum.quorum_problem(Mock(get=get), host(name)).rpartition("without ")[2]


def agent(name, *, online=False, role="server", agent_id=None):
    return {"ID": agent_id or name, "Name": name, "Role": role, "Online": online}


@pytest.mark.parametrize(
    ("peers", "options", "missing"),
    [
        (servers("abc"), {}, ""),
        (servers("abc", down="a"), {}, ""),
        (servers("abc", down="c"), {}, "c"),
        (servers("abc", down="c"), {"name": "D"}, ""),
        (servers("abc"), {"removed": "d", "hosts": [agent("e")]}, ""),
        (servers("abc", learners="c"), {"removed": "d"}, "d"),
        (servers("ab"), {"removed": "c"}, "c"),
        (servers("ab"), {"hosts": [agent("c")]}, "c"),
        (servers("ab"), {"hosts": [agent("b")]}, ""),
        (servers("ab"), {"hosts": [agent("c", role="client")]}, ""),
        (servers("ab"), {"hosts": [agent("b", agent_id="old"), agent("b", online=True)]}, ""),
    ],
)
def test_lost_servers_count_until_three_voters_remain(monkeypatch, peers, options, missing):
    assert problem(monkeypatch, peers, **options) == missing


def test_a_failure_to_list_the_hosts_is_not_ignored(monkeypatch):
    with pytest.raises(ApiError):
        problem(monkeypatch, servers("ab"), hosts=ApiError(403, "no", ""))
