"""Every host operation is interrupted after each of its steps, and a rerun reaches the same result."""

import dataclasses
from pathlib import Path

import pytest

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Response
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import resolve_settings
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.provisioning.operations.add import Add, AddOptions
from nomadpy.provisioning.operations.address import AddressChange, AddressOptions
from nomadpy.provisioning.operations.init import Init, InitOptions
from nomadpy.provisioning.operations.move_data import MoveData, MoveDataOptions
from nomadpy.provisioning.operations.reboot import Reboot, RebootOptions
from nomadpy.provisioning.operations.recover import Recover, RecoverOptions
from nomadpy.provisioning.operations.remove import Remove, RemoveOptions
from nomadpy.provisioning.operations.replace import Replace, ReplaceOptions
from nomadpy.provisioning.operations.upgrade import Upgrade, UpgradeOptions
from nomadpy.provisioning.progress import Progress
from nomadpy.provisioning.remote.operation import ClusterOperation
from nomadpy.provisioning.remote.settings import HostSettings
from nomadpy.restore.cluster import ClusterRestore, RestoreOptions
from nomadpy.runtime.units import SECOND
from tests.support.scripted_hosts import Killed, ScriptedHosts

H1, H2, H3, H4 = (f"root@192.0.2.{number}" for number in range(1, 5))
THREE = ["h1", "h2", "h3"]
ADD = AddOptions(destinations=[H2, H3], settings=HostSettings(server=True, client=True))
# test_maintenance_lock.py covers the lock, on a real agent.
CASES = {
    "init": (
        "fresh",
        Init,
        InitOptions(destination=H1, acme_email="a@example.org"),
        {"servers": ["h1"], "contexts": ["https://192.0.2.1:4646"]},
    ),
    "init of two": (
        "fresh fresh",
        Init,
        InitOptions(destination=H1, others=[H2, H1]),
        {"servers": ["h1"], "clients": ["h1", "h2"]},
    ),
    "init of four": (
        "fresh fresh fresh fresh",
        Init,
        InitOptions(destination=H1, others=[H2, H3, H4]),
        {"servers": THREE, "clients": [*THREE, "h4"]},
    ),
    "add": ("both fresh fresh", Add, ADD, {"servers": THREE, "clients": THREE}),
    "add a copy": ("both fresh fresh", Add, ADD, {"servers": THREE, "clients": THREE}),
    "move data": (
        "both both both",
        MoveData,
        MoveDataOptions(hosts=["h1"], target="/mnt/disk", takes_lock=False),
        {"moved": ["h1"], "clients": THREE},
    ),
    "promote": ("both client client", Add, ADD, {"servers": THREE, "clients": THREE}),
    "address": (
        "both both both",
        AddressChange,
        AddressOptions(host="h2", settings=HostSettings(advertise="192.0.2.9"), takes_lock=False),
        {"addresses": ["192.0.2.1", "192.0.2.9", "192.0.2.3"]},
    ),
    "upgrade": (
        "both both server client",
        Upgrade,
        UpgradeOptions(takes_lock=False),
        {"versions": {"2"}},
    ),
    "reboot": (
        "both both both",
        Reboot,
        RebootOptions(update=True, takes_lock=False),
        {"rebooted": THREE, "clients": THREE},
    ),
    "remove": (
        "both both both",
        Remove,
        RemoveOptions(host="h1", takes_lock=False),
        {
            "installed": ["h2", "h3"],
            "volumes": {"db": "h2"},
            "contexts": ["https://192.0.2.2:4646"],
        },
    ),
    "replace": (
        "both both both fresh",
        Replace,
        ReplaceOptions(old="h3", new=H4),
        {"servers": ["h1", "h2", "h4"], "volumes": {"db": "h1"}},
    ),
    "recover": (
        "both both both both server",
        Recover,
        RecoverOptions(lost=["h3", "h4", "h5"]),
        {"servers": ["h1", "h2"], "volumes": {"db": "h1"}},
    ),
    "restore": (
        "fresh fresh fresh",
        ClusterRestore,
        RestoreOptions(recovery_file=Path(), destinations=[H1, H2, H3]),
        {"servers": THREE, "restored": [True], "retired": 1},
    ),
}


def hosts_for(name, monkeypatch, directory):
    hosts = ScriptedHosts(
        monkeypatch, directory, *CASES[name][0].split(), version="1" if name == "upgrade" else "2"
    )
    if name == "add a copy":
        copied = {"name": "h1", "node_id": hosts.hosts["h1"].node_id, "copy_of": "192.0.2.1"}
        hosts.hosts["h2"].files["copied_agent"] = copied
    if name == "remove":
        hosts.add_volume("db", "h1")
    if name == "replace":
        hosts.add_volume("db", "h3")
        hosts.hosts["h3"].is_on = False
    if name == "recover":
        hosts.add_volume("db", "h3")
        for lost in CASES[name][2].lost:
            hosts.hosts[lost].is_on = False
    return hosts


def run(name, **changes):
    _, kind, options, _ = CASES[name]
    progress = Progress(lambda _: None)
    progress.approves = lambda _: kind is Recover
    settings = [resolve_settings({})] if issubclass(kind, ClusterOperation) else []
    with kind(*settings, dataclasses.replace(options, **changes), progress) as operation:
        if plan := operation.plan():
            assert plan.describe()
            operation.apply(plan)


def interrupt(hosts, after, error):
    def check(_):
        if len(hosts.steps) == after:
            hosts.is_killed = error is Killed
            raise error

    hosts.after_step = check


@pytest.mark.parametrize("error", [Killed, KeyboardInterrupt])
@pytest.mark.parametrize("name", CASES)
def test_a_rerun_finishes_an_operation_that_stopped_after_any_step(
    name, error, monkeypatch, tmp_path, capsys
):
    whole = hosts_for(name, monkeypatch, tmp_path / "whole")
    before = whole.summary()
    run(name)
    expected = whole.summary()
    assert before != expected == expected | CASES[name][3]
    for count in range(1, len(whole.steps) + 1):
        hosts = hosts_for(name, monkeypatch, tmp_path / str(count))
        interrupt(hosts, count, error)
        with pytest.raises(KeyboardInterrupt):
            run(name)
        hosts.is_killed = False
        run(name)
        assert hosts.summary() == expected, hosts.steps[:count]
    assert capsys.readouterr() == ("", "")


def test_a_server_is_not_rebooted_if_another_died_during_its_drain(monkeypatch, tmp_path):
    hosts = hosts_for("reboot", monkeypatch, tmp_path)

    def kill_the_other_follower(step):
        if step.startswith("upgrade_packages"):
            hosts.hosts["h2" if step.endswith("h3") else "h3"].is_on = False

    hosts.after_step = kill_the_other_follower
    with pytest.raises(CliError):
        run("reboot")
    assert sum(host.is_on for host in hosts.hosts.values()) == 2
    assert not any(host.boots for host in hosts.hosts.values())


def test_a_host_that_still_answers_ssh_is_not_replaced(monkeypatch, tmp_path):
    hosts = hosts_for("replace", monkeypatch, tmp_path)
    old = hosts.hosts["h3"]
    old.is_on = True
    old.node = {"Status": "down"}
    old.server = {"Status": "failed", "Healthy": False}
    with pytest.raises(CliError, match="still responds at"):
        run("replace")
    assert hosts.steps == []


@pytest.mark.parametrize(
    ("lost", "silent_agents", "expected"),
    [
        ("h2 h3 h4 h5", "", "h2 is connected to the cluster"),
        ("h3 h4 h5", "h5", "h5 still responds at"),
        ("h3 h4", "", "If h5 is lost too"),
        ("h3 h4 h5 h9", "", 'No host is named "h9"'),
        ("h3 h4", "h5", "h1, h2, h5 can elect a leader"),
    ],
)
def test_a_recovery_that_could_split_the_cluster_changes_nothing(
    lost, silent_agents, expected, monkeypatch, tmp_path
):
    hosts = hosts_for("recover", monkeypatch, tmp_path)
    hosts.has_quorum = lambda _: False
    for name in silent_agents.split():
        hosts.hosts[name].is_on = True
        hosts.hosts[name].server = {"Status": "failed"}
    with pytest.raises(CliError, match=expected):
        run("recover", lost=lost.split())
    assert hosts.steps == []


def test_a_lost_host_with_the_only_copy_of_a_volume_is_not_revoked(monkeypatch, tmp_path):
    hosts = hosts_for("recover", monkeypatch, tmp_path)
    hosts.responses["/v1/volume/host/db/recover"] = Response(404, {}, b"it has no backups")
    with pytest.raises(CliError, match="default/db was not recovered"):
        run("recover")
    assert hosts.has_quorum(hosts.hosts["h1"])
    assert {row["Name"] for row in hosts.revocations} == {"h4", "h5"}


def test_init_on_another_laptop_does_not_save_a_revoked_token(monkeypatch, tmp_path):
    hosts = ScriptedHosts(monkeypatch, tmp_path / "stolen", "both")
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(tmp_path / "new"))
    hosts.responses["/v1/acl/token/self"] = Response(403, {}, b"ACL token not found")
    with pytest.raises(CliError, match=f"nomadpy context admin -use -ssh {H1} h1"):
        run("init")
    assert hosts.summary()["contexts"] == []


def test_each_laptop_gets_one_token_of_its_own_from_init(monkeypatch, tmp_path):
    hosts, saved = ScriptedHosts(monkeypatch, tmp_path, "fresh"), []
    for laptop in ("first", "first", "second"):
        monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(tmp_path / laptop))
        monkeypatch.setattr("socket.gethostname", lambda name=laptop: name)
        run("init")
        saved += [context.token for context in contexts.list_contexts()]
    first, second = hosts.acl_tokens
    assert saved == [first["SecretID"], first["SecretID"], second["SecretID"]]
    assert second["Name"].endswith("@second (setup)")
    assert second["Global"]


def test_a_recovery_marks_the_lost_servers_even_if_one_is_not_revoked(monkeypatch, tmp_path):
    hosts = hosts_for("recover", monkeypatch, tmp_path)
    hosts.responses["/v1/backup"] = {"Policy": {"URL": "s3://b"}}
    hosts.responses["/v1/volume/host/db/recover"] = Response(404, {}, b"it has no backups")
    with pytest.raises(CliError, match="leave its backups alone"):
        run("recover")
    assert hosts.retired_servers == {hosts.hosts[name].server_id for name in ("h3", "h4", "h5")}


@pytest.mark.parametrize("wanted", ["h3", "db1.example.org", "192.0.2.3"])
@pytest.mark.parametrize("name", ["recover", "replace"])
def test_a_renamed_host_is_found_by_either_name(name, wanted, monkeypatch, tmp_path):
    hosts = hosts_for(name, monkeypatch, tmp_path)
    hosts.hosts["h3"].node = {"Name": "db1.example.org"}
    hosts.responses["/v1/backup"] = {"Policy": {"URL": "s3://b"}}
    run(name, **({"lost": [wanted, "h4", "h5"]} if name == "recover" else {"old": wanted}))
    assert hosts.summary() == hosts.summary() | CASES[name][3]
    assert name == "replace" or hosts.hosts["h3"].server_id in hosts.retired_servers


def test_the_plan_of_a_recovery_says_which_volume_is_older(monkeypatch, tmp_path):
    hosts = hosts_for("recover", monkeypatch, tmp_path)
    hosts.add_volume("uploads", "h3")
    meta = {STACK_KEY: "shop"}
    hosts.responses["/v1/jobs"] = [{"ID": name, "Meta": meta} for name in hosts.volumes]
    for name, replica_host in (("db", "h1"), ("uploads", "h4")):
        hosts.volumes[name]["LastBackupTime"] = 60 * SECOND
        group = {"Volumes": {"data": {"Type": "host", "Source": name}}}
        hosts.responses[f"/v1/job/{name}"] = {"ID": name, "TaskGroups": [group]}
        hosts.responses[f"/v1/volume/host/{name}/replication"] = {
            "State": "current",
            "NodeID": hosts.hosts[replica_host].node_id,
            "Time": 480 * SECOND,
        }
    with Recover(resolve_settings({}), CASES["recover"][2], Progress(lambda _: None)) as recover:
        plan = "\n".join(recover.plan().describe())
    assert "default/db from its replica of 1970-01-01 00:08:00 UTC" in plan
    assert "default/uploads from its backup of 1970-01-01 00:01:00 UTC" in plan
    assert '"uploads" will be about 7 minutes older than "db"' in plan
    assert hosts.steps == []


def test_a_rehearsal_does_not_fence_the_original(monkeypatch, tmp_path):
    hosts = hosts_for("restore", monkeypatch, tmp_path)
    run("restore", is_rehearsal=True)
    assert not hosts.retired_servers


def test_a_recovery_continues_if_the_servers_cannot_predict_its_copies(monkeypatch, tmp_path):
    hosts = hosts_for("recover", monkeypatch, tmp_path)
    hosts.responses["/v1/volume/host/db/replication"] = Response(404, {}, b"unknown route")
    run("recover")
    assert hosts.summary()["volumes"] == {"db": "h1"}
