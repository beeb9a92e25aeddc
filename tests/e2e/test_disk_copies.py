"""Real agents whose data directories are cloned, rolled back and replaced. tests/drill/test_default_disks.py uses whole hosts."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.real_cluster import group, isolated, job
from tests.support.upgrade.joined_cluster import hosts
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

# Each start records the rows that the task found.
SCRIPT = "echo $(cat /data/rows) >> /data/starts; exec sleep 900"


@pytest.fixture
def add_host():
    with hosts("127.0.91") as add:
        yield add


def run_database(host):
    volume = {
        "Name": "data",
        "PluginID": "mkdir",
        "NodeID": host.stats()["client"]["node_id"],
        "Parameters": {"mode": "0777"},
        "RequestedCapabilities": [
            {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
        ],
    }
    wait(lambda: host.api.put("/v1/volume/host/create", {"Volume": volume}), "the volume")
    (directory(host) / "rows").write_text("old\n")
    task = isolated(
        SCRIPT, VolumeMounts=[{"Volume": "data", "Destination": "/data"}], KillSignal="SIGKILL"
    )
    restarts = {"Attempts": 10, "Delay": 10**9}
    database = group(
        task, Volumes={"data": {"Type": "host", "Source": "data"}}, RestartPolicy=restarts
    )
    database["Update"] = {"MinHealthyTime": 10**9}
    host.data_dir.with_name("db.nomad.json").write_text(json.dumps({"Job": job("db", database)}))
    up(host)
    wait(lambda: starts(host) == ["old"], "the first start")


def directory(host):
    (volume,) = wait(lambda: host.api.get("/v1/volumes?type=host"), "the volume")
    return Path(host.api.get(f"/v1/volume/host/{volume['ID']}")["HostPath"])


def starts(host):
    file = directory(host) / "starts"
    return file.read_text().splitlines() if file.exists() else []


def alert(host, kind):
    def find():
        return [row for row in host.api.get("/v1/alerts?namespace=*") if row["Kind"] == kind]

    return wait(find, f"the alert {kind}")[0]


def power_off(host):
    host.stop()
    host.run("node", "cleanup", "-force", "-config", host.config_dir)


def copy_tree(source, target):
    subprocess.run(["rsync", "-aH", "--checksum", "--delete", f"{source}/", target], check=True)


def wait_until_held(host):
    wait(
        lambda: "went back in time" in host.api.get("/v1/jobs")[0]["Health"]["Reason"],
        "the task to wait",
    )


def up(host, status=0):
    return host.cli("up", "-f", host.data_dir.with_name("db.nomad.json"), status=status)


def roll_back_past(host, *copy_command):
    """Take a snapshot, copy a newer row with the command, and return to the snapshot."""
    snapshot = host.data_dir.with_name("snapshot")
    host.cli(*copy_command)
    power_off(host)
    copy_tree(host.data_dir, snapshot)
    host.start()
    wait(lambda: starts(host) == ["old", "old"], "an ordinary restart")
    (directory(host) / "rows").write_text("new\n")
    host.cli(*copy_command)
    power_off(host)
    copy_tree(snapshot, host.data_dir)
    host.start()
    wait_until_held(host)
    assert starts(host) == ["old"]


@pytest.mark.parametrize(
    ("rolled_back", "keep", "used", "set_aside"),
    [
        ("client", "newer", "new", "old"),
        ("server", "current", "old", "new"),
        ("server", "newer", "new", "old"),
    ],
)
def test_either_choice_after_a_rollback_keeps_the_other_data(
    add_host, rolled_back, keep, used, set_aside
):
    server = add_host("server")
    client = add_host("client")
    server.set_up("init")
    client.join(server, "client")
    host = server if rolled_back == "server" else client
    run_database(host)
    roll_back_past(host, "volume", "replica", "enable", "data")
    assert alert(host, "volume-outdated")["Cause"].count(" UTC") == 2
    assert "volume resolve" in up(host, status=1)
    assert "-yes" in host.cli("volume", "resolve", "-keep", keep, "data", status=1)

    print(host.cli("volume", "resolve", "-keep", keep, "-yes", "data"))
    wait(lambda: starts(host)[1:][-1:] == [used], "the task to start")
    copies = f"{server.data_dir.parent}/[cs][le]*/host_volumes/*/rows"
    assert set_aside in subprocess.getoutput(f"cat {copies}")
    wait(lambda: "data" in host.cli("volume", "copy", "list"), "the other copy to be listed")
    assert "no conflict" in host.cli("volume", "resolve", "-keep", keep, "-yes", "data")
    assert "Copied to" in host.cli("volume", "replica", "enable", "data")


def test_an_only_host_learns_of_its_rollback_from_the_backups(add_host, tmp_path):
    (tmp_path / "password").write_text("password\n")
    settings = f'repository = "{tmp_path}"\npassword_file = "{tmp_path}/password"'
    host = add_host("only", config=f"client {{\nvolume_backups {{\n{settings}\n}}\n}}")
    host.set_up("init")
    run_database(host)
    roll_back_past(host, "volume", "backup", "create", "data")
    assert "went back in time" in host.cli("volume", "backup", "create", "data", status=1)
    host.cli("volume", "resolve", "-keep", "newer", "-yes", "data")
    wait(lambda: starts(host)[-1] == "new", "the task to start on the backup")
    host.cli("volume", "backup", "create", "data")


def test_a_replaced_directory_is_used_only_after_a_decision(add_host):
    host = add_host("only")
    host.set_up("init")
    run_database(host)
    path = directory(host)
    host.stop()
    original = path.rename(host.data_dir / "original")
    host.start()
    assert "missing" in alert(host, "volume-missing")["Cause"]
    copy_tree(original, path)
    host.restart(host.software)
    assert "original directory" in alert(host, "volume-outdated")["Cause"]
    assert host.api.get("/v1/job/db/health")["State"] != "healthy"
    wait(lambda: "original directory" in host.api.get("/v1/job/db/health")["Reason"], "the reason")
    output = host.cli("volume", "resolve", "-keep", "newer", "-yes", "data", status=2)
    assert "not possible" in output
    assert starts(host) == ["old"]
    host.cli("volume", "resolve", "-keep", "current", "-yes", "data")
    wait(lambda: starts(host) == ["old", "old"], "the task to restart on the copy")
    wait(lambda: host.api.get("/v1/job/db/health")["State"] == "healthy", "the job to recover")


@pytest.mark.parametrize("first", ["original", "copy"])
def test_of_two_only_servers_the_one_that_started_later_is_quarantined(add_host, first):
    original = add_host("original")
    copy = add_host("copy")
    original.set_up("init")
    original.stop()
    shutil.rmtree(copy.data_dir)
    copy_tree(original.data_dir, copy.data_dir)
    for file in copy.config_dir.glob("*.hcl"):
        text = file.read_text().replace(original.address, copy.address)
        file.write_text(text.replace(os.fspath(original.data_dir), os.fspath(copy.data_dir)))
    copy.load_token()
    earlier, later = (original, copy) if first == "original" else (copy, original)
    earlier.start()
    later.launch()
    wait(lambda: "this copy runs nothing" in later.log(), "the quarantine")
    cause = alert(earlier, "host-cloned")["Cause"]
    assert cause.index(later.address) < cause.index(earlier.address)
    assert "quarantined" in later.run("doctor", "-config", later.config_dir, status=1)
    token = earlier.api.put("/v1/cluster/join-token", {"Role": "server"})["Token"]
    assert "quarantined" in later.run(
        "cluster", "join", "-no-service", "-data-dir", later.data_dir, token, status=1
    )

    earlier.stop()
    later.stop()
    later.launch()
    wait(lambda: later.log().count("this copy runs nothing") == 2, "the quarantine to last")
    (later.data_dir / "server/raft/copy-of").unlink()
    later.restart(later.software)
    wait(lambda: later.api.get("/v1/status/leader").startswith(later.address), "the takeover")
