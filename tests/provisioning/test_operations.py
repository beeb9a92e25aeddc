"""What the `cluster` commands check and report, on scripted hosts."""

import json
import time
from unittest.mock import Mock

import pytest

from nomadpy.api_client.client import Response
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.config.load import load
from nomadpy.models.cluster.alerts import AGENT_RESTART
from nomadpy.models.cluster.restarts import SETTLE_S
from nomadpy.models.nodes.node import REBOOT_DRAIN_KEY
from nomadpy.provisioning.host import survey
from nomadpy.provisioning.local import membership
from nomadpy.runtime.units import SECOND
from tests.support.cli.faking import run
from tests.support.scripted_hosts import ScriptedHosts

ALLOC = {"ID": "a" * 36, "Name": "web[0]", "ClientStatus": "running"}
JOB = {"ID": "web", "Namespace": "default", "Type": "service", "Health": {"State": "healthy"}}
NO_DOCKER = {"Drivers": {"docker": {"Healthy": False}}}
NEW = "root@192.0.2.4"


@pytest.fixture
def hosts(monkeypatch, tmp_path):
    monkeypatch.setattr(CommandLock, "hold", Mock())
    return ScriptedHosts(
        monkeypatch, tmp_path / "laptop", "both", "both", "both", "fresh", version="1"
    )


@pytest.fixture
def cluster(capsys):
    def command(line, *, fails=False):
        verb, *rest = line.split()
        status, out, err = run(capsys, "cluster", verb, "-yes", *rest)
        assert bool(status) == fails, out + err
        return out + err

    return command


@pytest.fixture
def dead(hosts):
    hosts.hosts["h3"].is_on = False
    return hosts.hosts["h3"]


def damage_after(hosts, step, damage, job=JOB):
    host = hosts.hosts["h2"]

    def show(changes):
        host.server, host.node = changes.get("server", {}), changes.get("node", {})
        hosts.responses[f"/v1/node/{host.node_id}/allocations"] = [ALLOC | changes.get("alloc", {})]
        hosts.responses |= {"/v1/jobs": [job | changes.get("job", {})], "/v1/job/web": {}}

    show({})
    hosts.after_step = lambda done: done == step and show(damage)


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        ({}, "Healthy on 2"),
        ({"node": {"Version": "1"}}, "does not report it as running 2"),
        ({"node": {"Status": "down"}}, "does not report it as running 2"),
        ({"node": NO_DOCKER}, "no longer healthy: docker"),
        ({"server": {"Healthy": False}}, "has not caught up"),
        ({"server": {"Voter": False}}, "has not caught up"),
        ({"alloc": {"ClientStatus": "lost"}}, "did not survive the restart: web[0]"),
    ],
)
def test_an_upgrade_rolls_back_a_host_that_is_worse_than_before(hosts, cluster, damage, expected):
    damage_after(hosts, "activate h2", damage)
    assert expected in cluster("upgrade -timeout 10s", fails=bool(damage))
    assert hosts.summary()["versions"] == {"1" if damage else "2"}


@pytest.mark.parametrize("damage", [{}, {"node": NO_DOCKER}])
def test_an_upgrade_steps_down_and_announces_a_restart_until_it_ends(hosts, cluster, damage):
    hosts.leader = hosts.hosts["h2"]
    damage_after(hosts, "activate h2", damage)
    cluster("upgrade -timeout 100s h2", fails=bool(damage))
    result = "roll_back h2" if damage else "confirm h2"
    steps = [step.rpartition("/")[2] for step in hosts.steps if not step.endswith("/keys")]
    assert steps[-5:] == ["transfer-leadership", "silences", "activate h2", result, "silences"]
    assert [
        (row["Subject"], row["Kind"], row["Duration"] / SECOND, row["Comment"] == AGENT_RESTART)
        for row in hosts.silences
    ] == [
        ("host/h2", "restart", 300, True),
        ("host/h2", "restart", SETTLE_S, False),
    ]


@pytest.mark.parametrize(
    "verb", ["upgrade -timeout 5s", "reboot -timeout 5s", "remove", "address -advertise 192.0.2.9"]
)
@pytest.mark.parametrize("listed_in", ["Servers", "MissingServers", "Agents"])
def test_no_server_stops_while_another_is_down(hosts, cluster, dead, verb, listed_in):
    """After a minute, autopilot removes the dead server from Raft."""
    health = {"Servers": [hosts._server(host) for host in hosts.servers if host.is_on]}
    if listed_in == "MissingServers":
        health[listed_in] = [{"ID": dead.server_id, "Name": dead.name}]
        hosts.responses["/v1/cluster/hosts"] = {"Agents": []}
    if listed_in != "Servers":
        hosts.responses["/v1/operator/autopilot/health"] = health
    before = hosts.summary()
    output = cluster(f"{verb} h2", fails=True)
    assert "quorum" in output
    assert "h3" in output
    assert hosts.summary() == before


@pytest.mark.parametrize(
    ("log_format", "version", "reason"),
    [(14, "0.5.0", "uses log format 14"), (15, "0.4.0+ge29ff513", "clients are too old: h1")],
)
def test_a_cluster_behind_the_previous_release_is_left_alone(
    hosts, cluster, log_format, version, reason
):
    hosts.responses["/v1/cluster/status"] = {
        "Servers": [],
        "Clients": [{"ID": "n1", "Name": "h1", "Status": "down", "Version": version}],
        "Upgrade": {"LogFormat": log_format},
    }
    printed = cluster("upgrade", fails=True)
    assert reason in printed
    assert "Upgrade every host to 0.5.0" in printed
    assert not [step for step in hosts.steps if step.startswith(("install", "activate"))]


def test_force_upgrades_a_server_while_another_is_down(hosts, cluster, dead, monkeypatch):
    monkeypatch.setattr(hosts, "_stop", lambda _: None)
    assert "although the quorum is at risk without h3" in cluster("upgrade -force -timeout 5s h2")
    assert "confirm h2" in hosts.steps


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
def test_a_reboot_stops_at_a_host_that_is_worse_than_before(hosts, cluster, damage, expected):
    damage_after(hosts, "reboot h2", damage)
    assert expected in cluster("reboot -timeout 60s", fails=bool(damage))
    assert hosts.summary()["rebooted"] == (["h2"] if damage else ["h1", "h2", "h3"])


@pytest.mark.parametrize("state", ["succeeded", "failed"])
def test_a_reboot_names_a_batch_job_that_it_leaves_failed(hosts, cluster, state):
    """A Compose service without ports is a batch job."""
    damage = {"job": {"Health": {"State": state, "Reason": "exit code 1"}}}
    damage_after(hosts, "reboot h2", damage, JOB | {"Type": "batch"})
    output = cluster("reboot h2")
    assert ("web (exit code 1)" in output, "Healthy" not in output) == (state == "failed",) * 2


def test_a_host_is_not_rebooted_if_the_lock_was_lost_during_its_drain(hosts, cluster, monkeypatch):
    monkeypatch.setattr(CommandLock, "confirm", Mock(side_effect=[None, CliError("lost the lock")]))
    assert "lost the lock" in cluster("reboot", fails=True)
    assert not hosts.summary()["rebooted"]


@pytest.mark.parametrize("routes", [[], [{"Host": "example.org"}]])
@pytest.mark.parametrize(("verb", "warning"), [("reboot", "visitors"), ("remove", "DNS records")])
def test_a_plan_mentions_dns_if_there_are_sites(hosts, cluster, verb, warning, routes):
    hosts.responses["/v1/ingress/routes"] = routes
    assert (warning in cluster(f"{verb} -dry-run h2")) == bool(routes)
    assert hosts.steps == []


@pytest.mark.parametrize("token", ["ci (deployer)", "Bootstrap Token"])
@pytest.mark.parametrize("role", ["server", "client"])
def test_a_change_of_servers_names_the_shared_contexts(hosts, cluster, role, token):
    hosts.responses["/v1/acl/tokens"] = [{"Name": token, "CreateIndex": 5}]
    for line in f"add -{role} {NEW}", "remove h4":
        assert ("you shared (ci)" in cluster(line)) == (role == "server" and token.startswith("ci"))


def test_a_context_that_lists_the_remaining_servers_need_not_be_shared_again(hosts, cluster):
    hosts.responses["/v1/acl/tokens"] = [{"Name": "ci (deployer)", "CreateIndex": 20}]
    cluster(f"add -server {NEW}")
    assert "you shared" not in cluster("remove h4")


def test_a_new_server_is_not_in_the_cluster_until_it_votes(hosts, cluster):
    hosts.hosts["h4"].server = {"Voter": False}
    assert f"is a voter yet: {NEW}" in cluster(f"add -server {NEW}", fails=True)


def test_setup_does_not_report_a_running_cluster_without_a_leader(hosts):
    health = json.dumps({"server": {"ok": False, "message": "no leader"}})
    node = Mock(**{"client.return_value.raw.return_value": Mock(status=500, body=health)})
    with pytest.raises(CliError, match=r"(?s)is not ready.*Last error: no leader"):
        membership.wait_for_leader(node, as_service=True, timeout_s=1)


def test_a_replacement_gets_the_old_settings_before_the_old_host_is_revoked(
    hosts, cluster, dead, tmp_path
):
    meta = {"rack.id": 'a"${b}'}
    dead.node = {"Datacenter": "east", "NodePool": "gpu", "NodeClass": "large", "Meta": meta}
    assert 'node pool "gpu"' in cluster(f"replace h3 {NEW}")
    assert hosts.steps[:2] == ["save_inherited h4", "PUT /v1/cluster/revoke"]
    assert hosts.hosts["h4"].files["flags"] == {"server": "true", "client": "true", "dc": "east"}
    survey.save_inherited(print, str(tmp_path), hosts.hosts["h4"].files["text"])
    client = load([str(tmp_path)], {}, dev=True).client
    assert (client.node_pool, client.node_class, client.meta) == ("gpu", "large", meta)


def test_a_replacement_that_is_already_a_client_keeps_its_settings(hosts, cluster, dead):
    dead.node = {"NodePool": "gpu"}
    cluster(f"add {NEW}")
    assert "keeps its settings" in cluster(f"replace h3 {NEW}")
    assert "save_inherited h4" not in hosts.steps
    assert hosts.summary()["servers"] == ["h1", "h2", "h4"]


def test_a_volume_recovers_before_the_new_host_is_checked(hosts, cluster, dead):
    hosts.add_volume("db", "h3")
    hosts.hosts["h4"].files["survey"] = {"busy_ports": [[4646, "nginx"]]}
    assert "in use by nginx" in cluster(f"replace -dry-run h3 {NEW}", fails=True)
    assert "To resume" in cluster(f"replace h3 {NEW}", fails=True)
    assert hosts.steps == ["PUT /v1/volume/host/db/recover"]


@pytest.mark.parametrize("address", ["192.0.2.3", "192.0.2.4"])
def test_a_replacement_mentions_dns_only_for_another_address(hosts, cluster, dead, address):
    hosts.hosts["h4"].address = address
    assert ("DNS" in cluster(f"replace h3 root@{address}")) == (address != dead.address)


@pytest.mark.parametrize("ends", [True, False])
def test_a_volume_that_was_moving_when_its_host_died_is_not_given_up(
    hosts, cluster, dead, monkeypatch, ends
):
    hosts.add_volume("db", "h3")
    move = {"ID": "m", "Kind": "move", "Step": "stop", "NodeID": "other"}
    hosts.responses["/v1/volume/host/db"] = hosts.volumes["db"] | {"Operation": move}
    hosts.responses["/v1/volume/host/db/recover"] = Response(409, {}, b"a move is in progress")
    if ends:
        monkeypatch.setattr(time, "sleep", lambda _: hosts.responses.clear())
    expected = (
        "Recover the volume default/db now" if ends else "Nothing was changed, because a move"
    )
    assert expected in cluster(f"replace h3 {NEW}", fails=not ends)


@pytest.mark.parametrize("meta", [{}, {REBOOT_DRAIN_KEY: "true"}])
def test_the_plan_warns_if_the_old_host_may_only_be_rebooting(cluster, dead, meta):
    dead.drain = meta
    assert ("may still be starting" in cluster(f"replace -dry-run h3 {NEW}")) == bool(meta)


@pytest.mark.parametrize(("original", "servers"), [(1, 1), (2, 3)])
def test_a_restore_builds_three_servers_or_says_that_it_has_one(
    cluster, monkeypatch, tmp_path, original, servers
):
    hosts = ScriptedHosts(monkeypatch, tmp_path / "laptop", *["fresh"] * 3)
    hosts.original_servers = original
    output = cluster("restore recovery.json root@192.0.2.1 root@192.0.2.2 root@192.0.2.3")
    assert (len(hosts.servers), "tolerates no server failure" in output) == (servers, servers == 1)


def test_init_changes_nothing_if_a_later_host_is_in_another_cluster(hosts, cluster):
    assert "already in a cluster" in cluster(f"init -ssh {NEW} root@192.0.2.2", fails=True)
    assert hosts.steps == []


def test_repair_changes_nothing_if_a_host_has_no_agent(hosts, cluster):
    assert "no agent to repair" in cluster(f"repair root@192.0.2.2 {NEW}", fails=True)
    assert hosts.steps == []


@pytest.mark.parametrize("command", ["remove h3", f"replace h3 {NEW}"])
def test_setups_firewall_rules_for_a_departed_host_are_removed(hosts, cluster, command):
    def rule(source, first, last):
        return ["tcp", first, last, source, [f"delete {source} {first}"]]

    kept = [rule("192.0.2.2", 20000, 32000), rule("192.0.2.3", 9100, 9100)]
    hosts.hosts["h1"].files["rules"] = [rule("192.0.2.3", 20000, 32000), *kept]
    hosts.hosts["h3"].is_on = command.startswith("remove")
    assert "Removed the firewall rules for 192.0.2.3" in cluster(command)
    assert hosts.hosts["h1"].files["rules"] == kept


def test_revoking_a_node_removes_setups_firewall_rules_for_it(hosts, dead, capsys):
    hosts.hosts["h1"].files["rules"] = [
        ["tcp", 20000, 32000, "192.0.2.3", ["delete 192.0.2.3 20000"]]
    ]
    status, out, err = run(capsys, "node", "revoke", "-json", dead.node_id)
    assert (status, hosts.hosts["h1"].files["rules"]) == (0, []), err
    assert "Removed the firewall rules for 192.0.2.3" in err
    assert json.loads(out)["Revoked"]
