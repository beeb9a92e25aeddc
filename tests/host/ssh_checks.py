"""Setup and upgrade over SSH, each on its own Debian 13 guest. Select them with `./run test-host -k ssh_checks`.

The CLI runs on this machine, from the wheel that image.sh built.
"""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

from nomadpy.version import build_version
from tests.host import jobs
from tests.host.checks import submit, unit, until_served, until_status
from tests.host.guest import Guest
from tests.support.drill.drill_releases import PREVIOUS_VERSION

IMPORT_IMAGE = (
    "systemctl start docker; mkdir -p box/bin; cp /bin/busybox box/bin/;"
    f"chroot box /bin/busybox --install -s /bin; tar -C box -c . | docker import - {jobs.IMAGE}"
)
COMPOSE = f"""
name: hello
services:
  web:
    image: {jobs.IMAGE}
    command: sh -c 'echo hello > index.html; exec httpd -f -p 8080'
    restart: always
    labels:
      - traefik.enable=true
      - traefik.http.routers.web.rule=Host(`hello.example`)
      - traefik.http.routers.web.tls=true
      - traefik.http.services.web.loadbalancer.server.port=8080
"""


class Laptop:
    def __init__(self, guest, home):
        self.home = home
        self.flags = (
            f"-wheels={guest.cache}/wheels",
            f"-ssh-option=IdentityFile={guest.cache}/key",
            f"-ssh-option=UserKnownHostsFile={home}/known_hosts",
            "-ssh-option=StrictHostKeyChecking=accept-new",
            "-ssh-option=ConnectTimeout=120",
        )

    def nomadpy(self, *arguments):
        """Run a command that must succeed, and return its output. With `pytest -s`, it also streams."""
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "DOCKER_HOST": f"unix://{self.home}/no-docker",
        }
        script = 'set -o pipefail; "$@" 2>&1 | tee output'
        subprocess.run(
            ["bash", "-c", script, "-", sys.executable, "-m", "nomadpy", *arguments],
            cwd=self.home,
            env=variables,
            stdin=subprocess.DEVNULL,
            timeout=3600,
            check=True,
        )
        return (self.home / "output").read_text()


@contextlib.contextmanager
def booted(disk):
    cache, script = Path(os.environ["NOMADPY_HOST_CACHE"]), Path(__file__).with_name("image.sh")
    with (cache / f"build-{disk}.log").open("w") as log:
        command = ["unshare", "-m", script, cache, script.parents[2], disk]
        assert subprocess.call(command, stdout=log, stderr=log) == 0, f"see {log.name}"
    guest = Guest(cache, disk)
    try:
        guest.power_on()
        yield guest
    finally:
        try:
            (cache / f"journal-{disk}.log").write_text(guest.attempt("journalctl").stdout)
        finally:
            guest.cut_power()


def test_init_and_up_take_a_fresh_server_to_https(tmp_path):
    with booted("fresh") as guest:
        laptop = Laptop(guest, tmp_path)
        assert not guest.attempt("which dockerd haproxy nomadpy nft wg restic").stdout
        packages = set(guest.run("dpkg-query -W").splitlines())
        init = ("cluster", "init", "-ssh", guest.destination, "-tunnel", *laptop.flags)
        output = laptop.nomadpy(*init)
        assert "was not installed" not in output
        assert "did not start" not in output
        assert packages < set(guest.run("dpkg-query -W").splitlines())
        for state, expected in (("is-enabled", "disabled"), ("is-active", "inactive")):
            unit_states = guest.attempt(f"systemctl {state} haproxy keepalived nftables").stdout
            assert unit_states.split() == [expected] * 3
        assert "wireguard" in laptop.nomadpy("network", "status")

        guest.run(IMPORT_IMAGE)
        (tmp_path / "compose.yaml").write_text(COMPOSE)
        assert "https://hello.example" in laptop.nomadpy("up")
        curl = "curl -fsS --cacert /etc/nomadpy/nomad-agent-ca.pem --resolve hello.example:443:10.0.2.15 https://hello.example"
        assert guest.until(lambda: guest.run(curl), "the ingress responds") == "hello"

        pids = "systemctl show -P MainPID nomadpy docker; pgrep httpd"
        before = guest.run(pids)
        assert "Install" not in laptop.nomadpy(*init)
        local = guest.run(
            "dpkg --purge restic; nomadpy cluster init -install-packages; which restic"
        )
        assert "Install packages: restic\n" in local
        assert guest.run(pids) == before


def test_an_upgrade_from_the_last_release_keeps_every_task_running(tmp_path):
    with booted("released") as guest:
        laptop = Laptop(guest, tmp_path)
        guest.run(IMPORT_IMAGE)
        guest.until(lambda: guest.run("nomadpy cluster init -raw-exec"), "the cluster runs")
        guest.log_in()
        submit(guest, jobs.web())
        until_status(guest, "web", "running", 3)
        until_served(guest)
        tasks = "pgrep -f '^busybox httpd'"
        pids, before = guest.run(tasks), guest.api("cluster/status")
        assert len(pids.split()) == 3
        assert before["Servers"][0]["Version"] == PREVIOUS_VERSION

        # On an existing cluster, this only saves a context.
        init = ("-ssh", guest.destination, "-tunnel", "-install-packages=false")
        laptop.nomadpy("cluster", "init", *init, *laptop.flags)
        laptop.nomadpy("cluster", "upgrade", "-timeout=10m", *laptop.flags)
        after = guest.api("cluster/status")
        assert after["Servers"][0]["Version"] == build_version()
        assert after["Upgrade"]["LogFormat"] == before["Upgrade"]["LogFormat"]
        assert "/opt/nomadpy/current/bin/nomadpy" in unit(guest, "ExecStart")
        until_served(guest)
        assert guest.run(tasks) == pids

        laptop.nomadpy("cluster", "upgrade", "-timeout=10m", f"-to={PREVIOUS_VERSION}")
        assert PREVIOUS_VERSION in guest.run("nomadpy version")
        until_served(guest)
        assert guest.run(tasks) == pids
