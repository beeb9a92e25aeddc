"""Setup, upgrades and reboots report a host as healthy only if it is."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.cluster import membership
from nomadpy.cli.commands.cluster.remote import hosts, reboot, setup, upgrade

SERVER = {"ID": "s", "Name": "h1", "Healthy": True, "Voter": True, "Leader": False}
NODE = {"ID": "n", "Name": "h1", "Status": "ready", "Drivers": {"docker": {"Healthy": True}}}
ALLOC = {"ID": "a" * 36, "Name": "web[0]", "ClientStatus": "running"}
JOB = {"ID": "web", "Namespace": "default", "Type": "service", "Health": {"State": "healthy"}}
NO_DOCKER = {"Drivers": {"docker": {"Healthy": False}}}


class Cluster:
    """The API of a cluster with one host. `restart` applies the changes in `damage`."""

    def __init__(self, **damage):
        self._damage = damage
        self.rows = {"server": SERVER, "node": NODE, "alloc": ALLOC, "job": JOB}
        self.rows["member"] = {"is_up": True, "version": "2"}
        self.put = Mock()

    def restart(self, *_, **__):
        self.rows = {name: row | self._damage.get(name, {}) for name, row in self.rows.items()}

    def get(self, path, *_, **__):
        return {
            "/v1/node/n": self.rows["node"],
            "/v1/node/n/allocations": [self.rows["alloc"]],
            "/v1/jobs": [self.rows["job"]],
            "/v1/client/stats": {},
        }[path]

    def raw(self, *_, **__):
        return SimpleNamespace(status=200, body=json.dumps({"Servers": [self.rows["server"]]}))

    def members(self, _client):
        return [SimpleNamespace(id=member_id, **self.rows["member"]) for member_id in "sn"]


@pytest.fixture
def host(monkeypatch):
    """Waits for the host use virtual time."""
    clock = SimpleNamespace(now_s=0)
    clock.monotonic = lambda: clock.now_s
    clock.sleep = lambda seconds: setattr(clock, "now_s", clock.now_s + seconds)
    monkeypatch.setattr(hosts, "time", clock)
    monkeypatch.setattr(membership, "time", clock)
    agent = {"name": "h1", "server_id": "s", "node_id": "n"}
    return Mock(agent=agent, ids=["s", "n"], destination="root@h1", facts={"versions": {}})


def outcome(host, action):
    """Return the error, or else the host's last line."""
    try:
        action()
    except CliError as error:
        return str(error)
    return host.report.call_args.args[0]


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        ({}, "Healthy on 2"),
        ({"member": {"version": "1"}}, "does not report it as running 2"),
        ({"member": {"is_up": False}}, "does not report it as running 2"),
        ({"node": NO_DOCKER}, "no longer healthy: docker"),
        ({"server": {"Healthy": False}}, "has not caught up"),
        ({"server": {"Voter": False}}, "has not caught up"),
        ({"alloc": {"ClientStatus": "lost"}}, "did not survive the restart: web[0]"),
    ],
)
def test_an_upgrade_rolls_back_a_host_that_is_worse_than_before(
    host, monkeypatch, damage, expected
):
    cluster = Cluster(**damage)
    monkeypatch.setattr(upgrade.inventory, "cluster_status", lambda _: {"Servers": [SERVER]})
    monkeypatch.setattr(upgrade.inventory, "members", cluster.members)
    host.call.side_effect = cluster.restart
    rollout = upgrade._Rollout(cluster, [], None, "2", 10)
    assert expected in outcome(host, lambda: rollout._restart(host, "/opt/new"))
    assert host.call.call_args.args[0] == ("roll_back" if damage else "confirm")


def reboot_outcome(host, monkeypatch, cluster, lock=None):
    monkeypatch.setattr(reboot, "api", lambda _: cluster)
    monkeypatch.setattr(reboot, "timeout_of", lambda *_: 60)
    rollout = reboot._Rollout(Mock(**{"options.on.return_value": False}))
    rollout._obstacle, rollout._evacuate = Mock(return_value=""), Mock()
    rollout._restart = cluster.restart
    return outcome(host, lambda: rollout.reboot(host, lock or Mock()))


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        ({}, "Healthy"),
        ({"server": {"Healthy": False}}, "did not rejoin: its server has not caught up"),
        ({"server": {"Voter": False}}, "did not rejoin: its server has not caught up"),
        ({"node": {"Status": "down"}}, "did not rejoin: its node is down"),
        ({"node": NO_DOCKER}, "did not rejoin: these drivers are not healthy: docker"),
        ({"job": {"Health": {"State": "failing"}}}, "has not recovered: web is failing"),
    ],
)
def test_a_reboot_stops_at_a_host_that_is_worse_than_before(host, monkeypatch, damage, expected):
    assert expected in reboot_outcome(host, monkeypatch, Cluster(**damage))


@pytest.mark.parametrize("state", ["succeeded", "failed"])
def test_a_reboot_names_a_batch_job_that_it_leaves_failed(host, monkeypatch, capsys, state):
    """A Compose service without ports is a batch job."""
    cluster = Cluster(job={"Health": {"State": state, "Reason": "exit code 1"}})
    cluster.rows["job"] = JOB | {"Type": "batch"}
    is_failed = state == "failed"
    assert (reboot_outcome(host, monkeypatch, cluster) == "Healthy") != is_failed
    assert ("web (exit code 1)" in capsys.readouterr().err) == is_failed


def test_a_host_is_not_rebooted_if_the_lock_was_lost_during_its_drain(host, monkeypatch):
    cluster = Cluster()
    cluster.restart = Mock()
    lock = Mock(**{"confirm.side_effect": [None, CliError("lost")]})
    assert reboot_outcome(host, monkeypatch, cluster, lock) == "lost"
    cluster.restart.assert_not_called()


def test_a_new_server_is_not_in_the_cluster_until_it_votes(host):
    cluster = Cluster(server={"Voter": False})
    setup.wait_for_voters(cluster, [host])
    cluster.restart()
    with pytest.raises(CliError, match="is a voter yet: root@h1"):
        setup.wait_for_voters(cluster, [host])


@pytest.mark.usefixtures("host")
def test_setup_does_not_report_a_running_cluster_without_a_leader():
    health = json.dumps({"server": {"ok": False, "message": "no leader"}})
    node = Mock(**{"client.return_value.raw.return_value": Mock(status=500, body=health)})
    with pytest.raises(CliError, match=r"(?s)is not ready.*Last error: no leader"):
        membership.wait_for_leader(node, as_service=True, timeout_s=1)
