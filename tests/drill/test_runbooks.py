"""Five hosts go through every runbook in the manual under load. `./run drill` prints the counts.

Commands come from the pages. Only example names and addresses are replaced.
"""

import json
import re
import shutil
import time

import pytest
from jepsen_style.lab.lan import GATEWAY

from nomadpy.demo.client import ApiError
from tests.support.docs.doc_steps import Step
from tests.support.drill.drill_cluster import LOG_IN
from tests.support.drill.drill_manual import Section, printed_join_command, type_in
from tests.support.s3_servers import s3_server
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

RESTART = Step("restart", "systemctl restart nomadpy")


def replace_servers(cluster):
    """Follow "Lost server" until there are three."""
    create_token, list_peers = Section("how-to/repair", "Lost server").steps
    while len(cluster.servers) < 3:
        cluster.join("server", type_in(cluster.console, create_token))
    cluster.wait_for_voters()
    type_in(cluster.console, list_peers)


def restart_servers(cluster):
    for server in list(cluster.servers):
        type_in(server, RESTART)
        cluster.wait_for_voters()


def create_client_token(cluster):
    return type_in(cluster.console, *Section("how-to/repair", "Expired node").steps)


def install(cluster, load, host, release):
    """Run the commands that replace the package."""
    shutil.rmtree(host.home / "wheels", ignore_errors=True)
    shutil.copytree(release.wheels, host.home / "wheels")
    with load.writes.avoiding(host):
        type_in(host, *Section("reference/installation", "Upgrade by hand").steps[1:-2])
        cluster.wait_healthy()
    assert re.search(rf"{re.escape(release.version)}(?!\+)", host.run("nomadpy version"))


def upgrade(cluster, load, release):
    save, *_, health, status = Section("reference/installation", "Upgrade by hand").steps
    (cluster.console.home / "before-upgrade.snap").unlink(missing_ok=True)
    type_in(cluster.console, save)
    for server in (*cluster.followers(), cluster.leader()):
        install(cluster, load, server, release)
        cluster.log_in(server)
        type_in(
            server, health, status, examples={"server-1": server.name, "127.0.1.1": server.address}
        )
    for client in cluster.clients:
        install(cluster, load, client, release)


def test_upgrade_downgrade_and_finalize(site):
    previous = site.previous_release()
    cluster = site.build(previous)
    with cluster.runbook("Upgrade from the previous release", writes_may_fail=True) as load:
        upgrade(cluster, load, site.current)
    with cluster.runbook("Downgrade", writes_may_fail=True) as load:
        for host in (*cluster.clients, *cluster.servers):
            install(cluster, load, host, previous)
    with cluster.runbook("Upgrade again", writes_may_fail=True) as load:
        upgrade(cluster, load, site.current)
    cluster.release = site.current
    with cluster.runbook("Finalize"):
        type_in(cluster.console, *Section("guide/upgrade", "Finalize").steps)


def test_add_and_remove_a_server(cluster):
    section = Section("how-to/operations", "Adding and removing servers")
    create_token, health, *removal = section.steps
    with cluster.runbook("Add a server"):
        cluster.join("server", type_in(cluster.console, create_token))
        type_in(cluster.console, health)
    with cluster.runbook("Remove the leader"):
        leader, successor = cluster.leader(), cluster.followers()[0]
        cluster.log_in(successor)
        examples = {"127.0.1.1": successor.address, "127.0.1.3": leader.address}
        assert leader.address not in type_in(successor, *removal, examples=examples)
        type_in(leader, section.inline("systemctl disable --now nomadpy"))
        cluster.lose(leader)


def test_drain_a_node(cluster):
    drain, enable = Section("how-to/operations", "Draining a node").steps
    client = cluster.clients[0]
    with cluster.runbook("Drain and reboot a node", replaced_tasks=1) as load:
        type_in(cluster.console, drain, examples={"127.0.1.4": client.address})
        assert not client.pids("http.server")
        with load.avoiding(client):
            client.reboot()
            cluster.wait_healthy()
        type_in(cluster.console, enable, examples={"127.0.1.4": client.address})


def test_save_verify_and_restore_a_snapshot(cluster):
    cluster.api().put("/v1/var/db", {"Items": {"password": "example"}})
    save, verify, restore = Section("reference/backups", "Save and restore the state").steps
    with cluster.runbook("Save, verify and restore", writes_may_fail=True) as load:
        saved = time.time()
        type_in(cluster.console, save)
        type_in(cluster.console, verify, examples={"= 1 decrypted": "= ... decrypted"})
        load.wait_until_steady()
        assert not any(request.error for request in load.writes.requests)
        type_in(cluster.console, restore)
        cluster.rolled_back = (saved, time.time())
    assert load.lost_writes()
    assert cluster.api().get("/v1/var/db")["Items"] == {"password": "example"}


def test_revoke_a_client(cluster):
    stolen = cluster.clients[0]
    with cluster.runbook("Revoke a client", replaced_tasks=1) as load:
        with load.avoiding(stolen):
            cluster.clients.remove(stolen)
        steps = Section("how-to/certificates", "Revoke a client").steps
        type_in(cluster.console, *steps, examples={"client-1": stolen.name})
        with pytest.raises(ApiError):
            cluster.api(stolen).get("/v1/jobs")
        cluster.wait_healthy()
        stolen.power_off()
        cluster.join("client", create_client_token(cluster))


def test_revoke_a_user(cluster):
    user = cluster.api()
    token = user.put("/v1/acl/token", {"Type": "management", "Name": "user"})
    user.token = token["SecretID"]
    user.get("/v1/jobs")
    with cluster.runbook("Revoke a user"):
        type_in(cluster.console, Step("user", f"nomadpy acl token delete {token['AccessorID']}"))
        steps = Section("how-to/certificates", "Revoke a user").steps
        # The page's listing includes the client from the section above it.
        type_in(cluster.console, *steps, examples={"client       client-1  ...": "..."})
        assert user.send("GET", "/v1/jobs").status == 403


def update_ca_files(cluster, update):
    """Run `cluster ca -update` "wherever you use the CLI, including on servers"."""
    for server in cluster.servers:
        cluster.log_in(server)
        type_in(server, update)
    cluster.trust_console_ca()


def test_rotate_the_ca(cluster):
    rotate, update = Section("how-to/certificates", "Rotate the CA").steps
    with cluster.runbook("Rotate the CA") as load:
        type_in(cluster.console, rotate)
        load.wait_until_steady()
        update_ca_files(cluster, update)


def test_revoke_a_stolen_server(cluster):
    section = Section("how-to/certificates", "Revoke a stolen server")
    revoke, list_tokens, new_token, delete_tokens, rotate, update, *root_keys = section.steps
    stolen, thief = cluster.leader(), cluster.api(cluster.followers()[0])
    cluster.log_in(cluster.followers()[0])
    console = cluster.console
    with cluster.runbook(
        "Stolen server (the leader)", writes_may_fail=True, replaced_tasks=2
    ) as load:
        type_in(console, revoke, examples={"server-3": stolen.name})
        cluster.servers.remove(stolen)
        type_in(console, list_tokens, new_token)
        cluster.token = console.run(". ./.variables; echo $NOMAD_TOKEN").strip()
        load.writes.flush()
        type_in(console, delete_tokens)
        assert thief.send("GET", "/v1/jobs").status == 403
        for listing in re.findall(r"`([a-z -]+ (?:list|members|status))`", section.text):
            type_in(console, Step(section.place, f"nomadpy {listing}"))
        type_in(console, rotate)
        update_ca_files(cluster, update)
        type_in(console, *root_keys)
        restart = section.inline("nomadpy job restart -reschedule JOB")
        type_in(console, restart, examples={"JOB": "web"})
        replace_servers(cluster)
        type_in(console, Step(section.place, "nomadpy operator snapshot save after-theft.snap"))
    stolen.power_off()


def test_lost_server(cluster):
    with cluster.runbook("Lost server (the leader)", writes_may_fail=True):
        cluster.lose(cluster.leader())
        cluster.leader()
        replace_servers(cluster)


def test_lost_quorum(cluster):
    section = Section("how-to/repair", "Lost quorum")
    survivor = cluster.followers()[0]
    with cluster.runbook("Lost quorum", writes_may_fail=True):
        # The manual gives up writes that reached only the lost servers.
        replicated, index = time.time(), last_index(cluster, cluster.leader())
        wait(lambda: last_index(cluster, survivor) >= index, "the survivor to catch up")
        cluster.lose(*(server for server in cluster.servers if server is not survivor))
        cluster.rolled_back = (replicated, time.time())
        with pytest.raises(ApiError, match=r"No cluster leader|timed out"):
            cluster.api().put("/v1/var/rejected", {"Items": {"a": "b"}})
        type_in(survivor, section.inline("systemctl stop nomadpy"))
        server_id = type_in(survivor, section.inline("cat /var/lib/nomadpy/server/raft/server-id"))
        (peer,) = json.loads(re.search(r"```json(.*?)```", section.text, re.DOTALL)[1])
        peer |= {"id": server_id.strip(), "address": f"{survivor.address}:4647"}
        path = section.inline("/var/lib/nomadpy/server/raft/peers.json").command
        survivor.write(path, json.dumps([peer]))
        type_in(survivor, section.inline("systemctl start nomadpy"))
        wait(
            lambda: "configuration recovered from peers.json" in survivor.journal(), "the log line"
        )
        type_in(survivor, section.inline("nomadpy operator raft list-peers"))
        replace_servers(cluster)


def last_index(cluster, server):
    return int(cluster.api(server).get("/v1/agent/self")["stats"]["raft"]["last_log_index"])


def recover(cluster, saved, files, examples=None, prepare=()):
    """Lose every server, and follow "All servers lost" on a host with a new address. saved: when the backup began."""
    defaults_path = "/etc/nomadpy/00-cluster-defaults.hcl"
    defaults = cluster.console.path(defaults_path).read_text()
    cluster.lose(*cluster.servers)
    cluster.rolled_back = (saved, time.time())
    host = cluster.new_host("server")
    host.write(defaults_path, defaults)
    for file in files:
        shutil.copy(file, host.home)
    type_in(host, *prepare, *Section("how-to/repair", "All servers lost").steps, examples=examples)
    cluster.adopt(host)
    cluster.wait_healthy()
    replace_servers(cluster)


def test_all_servers_lost(cluster):
    with cluster.runbook("All servers lost", writes_may_fail=True) as load:
        saved = time.time()
        for command in ("key snapshots.key", "save backup.snap"):
            type_in(cluster.console, Step("backup", f"nomadpy operator snapshot {command}"))
        load.wait_until_steady()
        recover(
            cluster,
            saved,
            [cluster.console.home / name for name in ("backup.snap", "snapshots.key")],
        )
    assert load.lost_writes()


def test_off_site_backup_and_recovery(cluster):
    section = Section("reference/backups", "Schedule snapshots in the servers' files")
    keygen, *checks = section.steps
    (settings,) = (block.text for block in section.blocks if block.language == "hcl")
    key = cluster.console.home / "backup.key"
    with s3_server(host=GATEWAY) as s3:
        s3.client.create_bucket(Bucket="backups")
        variables = " ".join(f"{name}={value}" for name, value in s3.environment.items())
        credentials = Step(section.place, f"export {variables}")
        with cluster.runbook("Schedule off-site backups", writes_may_fail=True) as earlier:
            saved = time.time()
            type_in(cluster.console, keygen)
            cluster.server_files = {
                "backup.key": key.read_text(),
                "backups.hcl": settings.replace("https://s3.example.com", s3.endpoint),
            }
            for server in cluster.servers:
                cluster.copy_server_files(server)
                server.run("chown --reference /var/lib/nomadpy /etc/nomadpy/backup*")
            restart_servers(cluster)
            type_in(cluster.console, credentials, *checks)
        with cluster.runbook("All servers lost, from S3", writes_may_fail=True):
            names = {"backup.snap": "s3://backups/nomad-snapshot/", "snapshots.key": "backup.key"}
            recover(cluster, saved, [key], names, [credentials])
            type_in(cluster.console, *checks)
        assert all(write.ended > saved for write in earlier.lost_writes())
    cluster.server_files = {}
    for server in cluster.servers:
        server.run("rm /etc/nomadpy/backup*")


def test_address_changes(cluster):
    client = cluster.clients[0]
    # Requests that the other proxy has already sent to the old address can be lost.
    with (
        cluster.runbook("Address change (client)", http_may_fail=True, replaced_tasks=1) as load,
        load.avoiding(client),
    ):
        client.change_address(201)
        cluster.wait_healthy()
    with cluster.runbook("Address change (leader)", writes_may_fail=True):
        leader = cluster.leader()
        cluster.log_in(leader)
        leader.change_address(202)
        cluster.wait_for_voters()
        init = Section("how-to/repair", "Address change").inline("nomadpy cluster init")
        type_in(leader, init, LOG_IN, Step("check", "nomadpy server members"))


def test_full_disks(cluster):
    with cluster.runbook("Full disk (leader)", writes_may_fail=True) as load:
        leader = cluster.leader()
        with leader.full_disk():
            load.wait_until_steady()
            assert "status=73" not in leader.journal()
    client = cluster.clients[0]

    def has_pressure():
        node = cluster.api().get(f"/v1/node/{cluster.ready_node(client)['ID']}")
        return node["Attributes"].get("unique.pressure")

    with cluster.runbook("Full disk (client)") as load:
        with client.full_disk():
            wait(has_pressure, "the node to report disk pressure")
            load.wait_until_steady()
        wait(lambda: not has_pressure(), "the disk pressure to end")


def overwrite(file, offset):
    with file.open("r+b") as opened:
        opened.seek(offset)
        opened.write(b"damaged!" * 16)


def test_damaged_files(cluster):
    with cluster.runbook("Damaged files (server)"):
        server = cluster.followers()[0]
        cluster.log_in(cluster.leader())
        server.run("systemctl stop nomadpy")
        for file in server.path("/var/lib/nomadpy/server/raft").rglob("*"):
            if file.is_file() and file.stat().st_size > 1024:
                overwrite(file, 256)
        assert server.attempt("systemctl start nomadpy").returncode != 0
        type_in(server, *Section("how-to/repair", "Damaged files").steps)
        create_token, _ = Section("how-to/repair", "Lost server").steps
        type_in(server, printed_join_command(type_in(cluster.console, create_token)))
    client = cluster.clients[0]
    old_id = cluster.ready_node(client)["ID"]
    with cluster.runbook("Damaged files (client)", replaced_tasks=1) as load, load.avoiding(client):
        task = client.pids("http.server")
        client.run("systemctl stop nomadpy")
        (database,) = client.path("/var/lib/nomadpy").rglob("client.db")
        overwrite(database, 0)
        client.run("systemctl start nomadpy")
        assert database.with_name("client.db.damaged").exists()
        wait(lambda: not task & client.pids("http.server"), "the orphaned task to stop")
        wait(lambda: (cluster.ready_node(client) or {"ID": old_id})["ID"] != old_id, "a new node")
        cluster.wait_healthy()


def test_expired_node(cluster):
    cluster.is_reusable = False
    # Replace a client, because only new certificates get the short lifetime. Lose it before the restarts: a new
    # leader waits five minutes for a silent node.
    cluster.clients.pop().power_off()
    cluster.wait_healthy()
    for server in cluster.servers:
        server.write("/etc/nomadpy/own.hcl", 'server {\n  node_certificate_ttl = "60s"\n}')
    restart_servers(cluster)
    client = cluster.join("client", create_client_token(cluster))
    cluster.wait_healthy()
    node_id = cluster.ready_node(client)["ID"]
    configuration = client.run("grep -v servers /etc/nomadpy/*.hcl")
    has_expired = "openssl x509 -checkend 0 -in /var/lib/nomadpy/tls/global-client-nomad.pem"
    # Requests in flight to the instance on the host that loses power can fail.
    with (
        cluster.runbook("Expired node", http_may_fail=True, replaced_tasks=1) as load,
        load.avoiding(client),
    ):
        client.run("systemctl disable nomadpy && sync -f /")
        client.power_off()
        client.power_on()
        wait(lambda: "will expire" in client.attempt(has_expired).stdout, "expiry")
        client.attempt("systemctl start nomadpy")
        type_in(client, printed_join_command(create_client_token(cluster)))
        cluster.wait_healthy()
    assert cluster.ready_node(client)["ID"] == node_id
    assert client.run("grep -v servers /etc/nomadpy/*.hcl") == configuration
