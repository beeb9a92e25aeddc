"""Commands that restart or remove hosts run one at a time, on a real agent."""

import contextlib
import functools
from unittest.mock import MagicMock, Mock

import pytest

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.cli.commands.cluster.remote import terminal
from nomadpy.provisioning.operations import remove, upgrade
from nomadpy.provisioning.remote import hosts, operation
from nomadpy.provisioning.remote.facts import AgentFacts, HostFacts
from nomadpy.sdk.testing import dev_agent
from tests.support.cli.faking import run

pytestmark = pytest.mark.real_time
CONNECTED = "The command reached the hosts."


@pytest.fixture(scope="module")
def api():
    with dev_agent() as agent, contextlib.closing(Client(agent.settings)) as client:
        yield client


@pytest.mark.parametrize("command", ["reboot", "upgrade", "address -advertise=192.0.2.1 h1"])
def test_a_second_command_touches_no_host_until_the_first_has_finished(
    api, command, monkeypatch, capsys
):
    def error(*flags):
        verb, *rest = command.split()
        return run(capsys, "cluster", verb, f"-address={api.settings.address}", *flags, *rest)[2]

    monkeypatch.setattr(operation, "CommandLock", functools.partial(CommandLock, timeout_s=0))
    monkeypatch.setattr(hosts.Connections, "open_all", Mock(side_effect=CliError(CONNECTED)))
    monkeypatch.setattr(upgrade, "load_bundle", Mock())
    with CommandLock(api, origin="ann@laptop") as first:
        first.hold("default", operation.MAINTENANCE_LOCK, "host maintenance")
        assert "Host maintenance is locked by ann@laptop" in error()
        assert CONNECTED in error("-dry-run")
        assert CONNECTED in error("-ignore-lock")
    assert CONNECTED in error()
    assert not api.get("/v1/vars")


def connect_to(monkeypatch, node):
    facts = HostFacts(agent=AgentFacts(name="h1", node_id=node["ID"]))
    host = MagicMock(facts=facts, ids=facts.ids)
    for method in ("open_named", "of"):
        monkeypatch.setattr(hosts.Connections, method, lambda *_: host)


def test_a_removal_drains_no_host_during_other_maintenance(api, monkeypatch, capsys):
    def error(*flags):
        address = f"-address={api.settings.address}"
        return run(capsys, "cluster", "remove", "-yes", address, *flags, "h1")[2]

    connect_to(monkeypatch, api.get("/v1/nodes")[0])
    monkeypatch.setattr(operation, "CommandLock", functools.partial(CommandLock, timeout_s=0))
    monkeypatch.setattr(remove.Remove, "_evacuate", Mock(side_effect=CliError(CONNECTED)))
    with CommandLock(api, origin="ann@laptop") as first:
        first.hold("default", operation.MAINTENANCE_LOCK, "host maintenance")
        assert "Host maintenance is locked by ann@laptop" in error()
        assert CONNECTED in error("-ignore-lock")
    assert CONNECTED in error()
    assert not api.get("/v1/vars")


@pytest.mark.parametrize("has_changed", [False, True])
def test_a_removal_asks_again_if_its_plan_changed_before_it_got_the_lock(
    api, has_changed, monkeypatch, capsys
):
    """Two administrators may each remove one of the last two clients."""
    (node,) = api.get("/v1/nodes")
    others, get = [node | {"ID": "other", "Name": "other"}], Client.get

    def with_another_node(client, path, *args, **options):
        return [node, *others] if path == "/v1/nodes" else get(client, path, *args, **options)

    def agree_while_another_node_exists(_question):
        answer = bool(others)
        if has_changed:
            others.clear()
        return answer

    prompt = Mock(side_effect=agree_while_another_node_exists)
    monkeypatch.setattr(Client, "get", with_another_node)
    monkeypatch.setattr(terminal, "agreed", prompt)
    connect_to(monkeypatch, node)
    monkeypatch.setattr(remove.Remove, "_evacuate", Mock(side_effect=CliError(CONNECTED)))
    _, out, err = run(capsys, "cluster", "remove", f"-address={api.settings.address}", "h1")
    assert prompt.call_count == (2 if has_changed else 1)
    assert ("its jobs will stop" in out) == has_changed
    assert ("Canceled" if has_changed else CONNECTED) in err
    assert not api.get("/v1/vars")
