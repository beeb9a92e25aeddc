"""A cluster's life from a laptop: setup, HTTPS, upgrades and removal, on three hosts with sshd. The steps run in order."""

import contextlib
import json
import re
import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest
from jepsen_style.lab.lab import running_lab
from jepsen_style.lab.lan import GATEWAY

from tests.support.drill.drill_load import Stream
from tests.support.drill.drill_releases import Release
from tests.support.drill.laptop import Laptop
from tests.support.drill.production_client import HOST_NAME, request
from tests.support.server.pebble import pebble
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

NEXT = "99.0.0"
PASSWORD = "correct horse"
# `deploy` and `careful` accept the same key as root. Only the second needs a password for sudo.
USERS = f"""
set -e
for user in deploy careful; do
    useradd --create-home $user
    install -D -m 644 /root/.ssh/authorized_keys /home/$user/.ssh/authorized_keys
    echo "$user:{PASSWORD}" | chpasswd
done
printf 'Defaults umask=0077\\ndeploy ALL=NOPASSWD: ALL\\ncareful ALL=ALL\\n' >/etc/sudoers.d/drill
"""
# This holds one call until the test cuts the power.
PAUSING_SYSTEMCTL = """#!/bin/bash
if grep -sqxF -- "${*%.service}" /run/pause-at; then touch /run/paused; sleep infinity; fi
exec /bin/systemctl "$@"
"""
DOCKERFILE = """FROM scratch
COPY box /
RUN mkdir -p /www/cgi-bin && printf '#!/bin/sh\\necho; echo hello' >/www/cgi-bin/ledger && chmod +x /www/cgi-bin/ledger
CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]
"""
COMPOSE = f"""services:
  web:
    build: .
    restart: always
    deploy:
      replicas: 3
      placement: {{preferences: [spread: node.hostname]}}
    labels:
      - traefik.enable=true
      - traefik.http.routers.web.rule=Host(`{HOST_NAME}`)
      - traefik.http.routers.web.tls=true
      - traefik.http.services.web.loadbalancer.server.port=8080
"""
VOLUME = """type = "host"
name = "notes"
plugin_id = "mkdir"
node_id = "%s"
capability {
  access_mode = "single-node-writer"
  attachment_mode = "file-system"
}"""
FAULTS = """
import os, sys, time
if "agent" in sys.argv and os.path.exists("/etc/slow"):
    time.sleep(35)  # Heartbeats expire within 30 seconds.
if "agent" in sys.argv and os.path.exists("/etc/incompatible"):
    sys.exit("this version cannot run here")
if "agent" in sys.argv and os.path.exists("/etc/mislabeled"):
    __version__ = "98.0.0"
"""


def drop_connections(host):
    """Kill the processes that serve SSH sessions, but not the listener."""
    sessions = [p for p in host.processes() if p.name().startswith("sshd") and p.ppid() != host.pid]
    assert sessions
    for process in sessions:
        process.kill()


class Site:
    def __init__(self, laptop, hosts, acme, version):
        self.laptop, self.hosts, self.acme, self.first_version = laptop, hosts, acme, version
        self.tls = acme.trusting_context()

    def nomadpy(self, arguments, **options):
        return self.laptop.type_in(f"echo $$ >../cli.pid; exec nomadpy {arguments}", **options)

    def get(self, path):
        return json.loads(
            self.laptop.host.run(f"runuser -u dev -- nomadpy operator api -X GET '/v1/{path}'")
        )

    def versions(self):
        return {
            server["Name"]: server["Version"] for server in self.get("cluster/status")["Servers"]
        }

    def in_upgrade_order(self):
        leader = self.get("cluster/status")["Leader"]
        return sorted(self.hosts, key=lambda host: (host.name == leader, host.name))

    def agent_pids(self):
        return [host.main_pid("nomadpy") for host in self.hosts]

    def task_pids(self):
        script = "docker ps -q | xargs -r docker inspect -f '{{.State.Pid}}'"
        return [host.run(script).split() for host in self.hosts]

    def interrupted(self, arguments, line, interrupt, **options):
        """Run a command, and call `interrupt` when it prints a line."""
        (self.laptop.host.home / "output").write_text("")
        with ThreadPoolExecutor() as pool:
            command = pool.submit(self.nomadpy, arguments, **options)
            wait(lambda: command.done() or line in self.laptop.transcript, line)
            assert not command.done(), command.result()
            interrupt()
            return command.result()

    def kill_cli(self):
        self.laptop.host.run("kill -KILL $(cat cli.pid)")

    def cut_power(self, arguments, host, line, systemctl=""):
        """Kill the CLI and reboot a host, once the command has printed a line and the host calls systemctl like this."""

        def cut():
            wait(lambda: not systemctl or host.path("/run/paused").exists(), systemctl)
            host.power_off()
            self.kill_cli()

        host.write("/run/pause-at", systemctl)
        self.interrupted(arguments, line, cut, fails=True)
        host.power_on()

    @contextlib.contextmanager
    def under_load(self):
        """Send requests through every ingress. None may fail, and no task may restart."""
        pids = self.task_pids()
        assert all(pids)
        load = Stream(lambda host, _: request(host, self.tls), lambda: self.hosts, 0.05)
        try:
            yield
            load.flush()
        finally:
            load.stop()
        errors = [sent.error for sent in load.requests if sent.error]
        print(f"{len(load.requests)} HTTPS requests, {len(errors)} failed")
        assert errors == []
        assert self.task_pids() == pids

    @contextlib.contextmanager
    def no_secrets_in_command_lines(self):
        seen = set()

        def record(host, _):
            for process in host.processes():
                with contextlib.suppress(psutil.Error):
                    seen.add(" ".join(process.cmdline()))

        watcher = Stream(record, lambda: [self.laptop.host, *self.hosts], 0.1)
        try:
            yield
        finally:
            watcher.stop()
        token = self.hosts[0].run(". /etc/nomadpy/admin.env; echo $NOMAD_TOKEN").strip()
        assert any('run_module("nomadpy"' in line for line in seen)
        assert not re.search(f"nomadpy1_|{token}", "\n".join([*seen, self.laptop.transcript]))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-releases-") as directory,
        running_lab(tmp_path_factory.mktemp("journals")) as lab,
    ):
        release = Release(Path(directory))
        laptop = Laptop(lab, "app", release.add_host(lab, "laptop"))
        laptop.host.run(
            "install -D /bin/busybox app/box/bin/busybox; chroot app/box /bin/busybox --install -s /bin"
        )
        (lab.shared / "backups").mkdir()
        hosts = [laptop.rent_server(name, "fresh") for name in ("alpha", "beta", "gamma")]
        for host in hosts:
            host.run(USERS)
            host.write("/usr/local/bin/systemctl", PAUSING_SYSTEMCTL)
            host.run("chmod +x /usr/local/bin/systemctl")
            backups = f'repository = "{lab.shared}/backups"\npassword_file = "/etc/backup-password"'
            host.write(
                "/etc/nomadpy/backups.hcl", f"client {{\nvolume_backups {{\n{backups}\n}}\n}}"
            )
            host.run("umask 077; echo drill >/etc/backup-password")
        with pebble(80, lifetime_s=86400, address=hosts[1].address, bind=GATEWAY) as acme:
            yield Site(laptop, hosts, acme, release.version)


def test_a_dry_run_through_sudo_with_a_password_changes_nothing(site):
    alpha = site.hosts[0]
    init = f"cluster init -dry-run -ssh careful@{alpha.address}"
    assert "sudo needs a password" in site.nomadpy(init, fails=True)
    typing = "; ".join(
        f"until [ $(grep -c 'sudo password' ../output) = {count} ]; do sleep 0.2; done; echo {text}"
        for count, text in ((1, "wrong"), (2, PASSWORD))
    )
    output = site.laptop.type_in(f"({typing}) | script -qefc 'nomadpy {init}' /dev/null")
    assert "Create a cluster" in output
    assert PASSWORD not in output
    alpha.run("test ! -e /opt/nomadpy")


def test_three_commands_lead_to_https_despite_a_dropped_connection(site):
    alpha, beta, gamma = site.hosts
    with site.no_secrets_in_command_lines():
        output = site.nomadpy(f"cluster init -ssh root@{alpha.address} -acme-email ops@example.org")
    (node,) = site.get("network/status")["Nodes"]
    assert ("cluster network did not start" in output) == (not node["Backend"])
    assert "only voter" in site.nomadpy("cluster remove -yes alpha", fails=True)
    # These two commands are for the drill only: its CA is pebble, and not every kernel has WireGuard.
    shutil.copy(site.acme.ca_file, site.laptop.host.home / "pebble.pem")
    site.nomadpy(f"cluster set acme.directory={site.acme.directory} acme.ca_pem=@../pebble.pem")
    site.nomadpy("network enable -allow-unencrypted")

    add = f"cluster add -server -client root@{beta.address} deploy@{gamma.address}:22"
    with site.no_secrets_in_command_lines():
        output = site.interrupted(
            add, f"{beta.address}] Installing nomadpy", lambda: drop_connections(beta)
        )
    assert "Reconnecting" in output
    assert [server["Voter"] for server in site.get("cluster/status")["Servers"]] == [True] * 3

    site.laptop.host.write("app/Dockerfile", DOCKERFILE)
    site.laptop.host.write("app/compose.yaml", COMPOSE)
    assert f"https://{HOST_NAME}" in site.nomadpy("up")
    for host in site.hosts:
        reply = wait(lambda host=host: request(host, site.tls), "a certificate from pebble")
        assert reply.body == "hello\n"


def test_reruns_restart_nothing(site):
    alpha, beta, _ = site.hosts
    pids = site.agent_pids()
    alpha.run("echo '# Edited' >>/etc/systemd/system/nomadpy.service")
    assert 'context "alpha"' in site.nomadpy(f"cluster init -ssh root@{alpha.address} -tunnel")
    site.nomadpy(f"cluster add -server -client root@{beta.address}")
    alpha.run("grep Edited /etc/systemd/system/nomadpy.service")
    assert "already on" in site.nomadpy("cluster upgrade")
    assert site.agent_pids() == pids


def test_an_invalid_configuration_stops_the_upgrade_before_any_restart(site):
    (packages,) = site.laptop.host.path("/opt/nomadpy/lib").glob("*/site-packages")
    (metadata,) = packages.glob("nomadpy-*.dist-info/METADATA")
    metadata.write_text(metadata.read_text().replace(site.first_version, NEXT))
    with (packages / "nomadpy/__init__.py").open("a") as source:
        source.write(FAULTS)
    pids, last = site.agent_pids(), site.in_upgrade_order()[-1]
    # The running version has already read the configuration by then, so it is the new one that rejects it.
    output = site.interrupted(
        "cluster upgrade",
        "Uploading",
        lambda: last.write("/etc/nomadpy/wrong.hcl", "no_such_setting = 1"),
        fails=True,
    )
    last.run("rm /etc/nomadpy/wrong.hcl")
    assert "no_such_setting" in output
    assert "No agent was restarted" in output
    assert site.agent_pids() == pids


def test_a_host_that_starts_but_fails_the_clusters_check_is_rolled_back(site):
    host = site.in_upgrade_order()[0]
    host.run("touch /etc/mislabeled")
    with site.under_load():
        output = site.nomadpy(f"cluster upgrade -timeout 40s {host.name}", fails=True)
    host.run("rm /etc/mislabeled")
    assert "failed its health check" in output
    assert set(site.versions().values()) == {site.first_version}


def test_a_host_rolls_back_on_its_own_and_the_upgrade_stops(site):
    first, second, leader = site.in_upgrade_order()
    second.run("touch /etc/incompatible")

    def drop_during_the_restart():
        wait(lambda: site.laptop.transcript.count("Restarting") > 1, "the second restart")
        drop_connections(second)

    with site.under_load():
        output = site.interrupted("cluster upgrade", "Healthy", drop_during_the_restart, fails=True)
    second.run("rm /etc/incompatible")
    assert f"Rolled back to {site.first_version}" in output
    assert "Error starting the agent" in output
    assert second.journal().count("this version cannot run here") == 1
    old = site.first_version
    assert site.versions() == {first.name: NEXT, second.name: old, leader.name: old}


def test_an_interrupted_upgrade_resumes_with_the_leader_last_and_no_failed_request(site):
    leader = site.in_upgrade_order()[-1]
    leader.run("touch /etc/slow")
    with site.under_load():
        site.interrupted("cluster upgrade", "Restarting", site.kill_cli, fails=True)
        output = site.nomadpy("cluster upgrade")
    leader.run("rm /etc/slow")
    (restarted,) = re.findall(r"@([\d.]+)\S* Restarting", output)
    assert restarted == leader.address
    assert set(site.versions().values()) == {NEXT}
    site.nomadpy("operator snapshot inspect " + re.search(r"\S+\.snap", output)[0])


def test_a_removed_host_hands_over_its_volume_and_can_be_added_again(site):
    alpha = site.hosts[0]
    nodes = {node["Name"]: node["ID"] for node in site.get("nodes")}
    site.laptop.host.write("volume.hcl", VOLUME % nodes["alpha"])
    site.nomadpy("volume create ../volume.hcl")
    alpha.run("cd /var/lib/nomadpy; echo kept >mine; cd host_volumes/*-*/ && echo precious >note")
    assert "pass -yes" in site.nomadpy("cluster remove alpha", fails=True)

    # The first attempt fails after the revocation, and a rerun finishes it.
    alpha.run("chmod -x /opt/nomadpy/current/bin/nomadpy")
    output = site.nomadpy("cluster remove -yes alpha", fails=True)
    assert "Point the context" in output
    assert 'The context "alpha" now points at' in output
    alpha.run("chmod +x /opt/nomadpy/current/bin/nomadpy")
    site.nomadpy(re.search(r"To finish, run: nomadpy (.*)", output)[1] + " -yes")
    assert (
        sorted(site.versions()) == sorted(n["Name"] for n in site.get("nodes")) == ["beta", "gamma"]
    )
    assert {row["Name"] for row in site.get("cluster/revocations")} == {"alpha"}
    notes = [host.attempt("cat /var/lib/nomadpy/host_volumes/*/note").stdout for host in site.hosts]
    assert "precious\n" in notes[1:]
    assert not alpha.run("docker ps -q; pgrep -a 'haproxy|nomadpy'; ls /opt | grep nomadpy; true")
    assert not alpha.run("find /etc/systemd /run/systemd/system* -name '*nomad*'")
    assert alpha.run("cat /var/lib/nomadpy/mine") == "kept\n"

    # As a server without a client, it runs as an unprivileged user.
    site.nomadpy(f"cluster add -server deploy@{alpha.address}")
    assert site.versions()["alpha"] == NEXT
    assert alpha.run(f"ps -o user= -p {alpha.main_pid('nomadpy')}").strip() == "nomadpy"


def test_a_removal_is_finished_after_power_cuts(site):
    alpha = site.hosts[0]
    remove = "cluster remove -yes alpha"
    site.cut_power(remove, alpha, "Left the cluster", "disable --now nomadpy")
    site.cut_power(remove, alpha, "Plan", "daemon-reload")
    assert "Finish it first" in site.nomadpy(f"cluster add root@{alpha.address}", fails=True)
    assert "Removed alpha" in site.nomadpy(remove)
    assert "already removed" in site.nomadpy(remove)
    assert sorted(site.versions()) == ["beta", "gamma"]
    assert alpha.run("test ! -e /opt/nomadpy && cat /var/lib/nomadpy/mine") == "kept\n"


def test_an_addition_is_finished_after_power_cuts(site):
    alpha = site.hosts[0]
    add = f"cluster add -server -client root@{alpha.address}"
    site.cut_power(add, alpha, "Installing Python")
    site.cut_power(add, alpha, "starting the agent", "enable --now nomadpy")
    site.nomadpy(add)
    assert [server["Voter"] for server in site.get("cluster/status")["Servers"]] == [True] * 3
    assert [node["Status"] for node in site.get("nodes")] == ["ready"] * 3


def test_a_power_cut_during_a_switch_boots_the_version_that_worked(site):
    gamma = site.hosts[2]
    site.nomadpy(f"cluster upgrade -to {site.first_version} gamma")
    gamma.write("/etc/incompatible", "")
    site.cut_power("cluster upgrade", gamma, "Restarting", "start nomadpy")
    wait(lambda: site.versions().get("gamma") == site.first_version, "gamma to return")
    gamma.run("rm /etc/incompatible")
    site.nomadpy("cluster upgrade")
    assert list(site.versions().values()) == [NEXT] * 3
    assert NEXT in gamma.run("nomadpy version")
