"""Hosts lose power at random moments of setup, `up` and image transfers. At most, a person reruns the command.

NOMADPY_CUT_SEED selects the delays. Each cut is timed from a milestone, so that slow and fast machines cover the same steps.
"""

import contextlib
import functools
import hashlib
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from nomadpy.demo.client import until
from tests.support.drill.default_site import default_site
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SEED = int(os.environ.get("NOMADPY_CUT_SEED", "1"))
CLI = str(Path(sys.executable).with_name("nomadpy"))
LAYERS = 4


class Cutter:
    """Each method that returns a function returns a milestone: a condition that becomes true during a command."""

    def __init__(self, site, host):
        self.site, self.host, self.random = site, host, random.Random(SEED)

    def cut(self, phase, command, milestone=None, within_s=1.0):
        """Cut the power soon after the milestone or the end of the command, interrupt the command, and boot the host."""
        laptop, delay_s = self.site.laptop, self.random.uniform(0, within_s)
        (laptop.host.home / "output").write_text("")
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(laptop.attempt, command, ">../output 2>&1")
            try:
                until(
                    lambda: running.done() or (milestone and milestone()),
                    seconds=600,
                    what=f"the next cut of `{command}`",
                    every_s=0.02,
                )
                time.sleep(delay_s)
                has_ended, output = running.done(), laptop.transcript
                assert not has_ended or running.result().returncode == 0, output
                if self.random.random() < 0.75:
                    self._commit_journal()
                self.host.power_off()
            finally:
                interrupt_cli()
        moment = "after the command" if has_ended else output.strip().rpartition("\n")[2]
        print(output)
        assert "without network isolation" not in output
        print(f"{time.strftime('%X')} Cut during {phase} (seed {SEED}): {moment}", flush=True)
        self.host.power_on()

    def _commit_journal(self):
        """Any program's fsync does this. It is the worst case: new files exist after the cut, but are empty."""
        with self.host.path("/var/tmp/commit").open("ab", buffering=0) as file:
            file.write(b".")
            os.fsync(file.fileno())

    def printed(self, text):
        return lambda: text in self.site.laptop.transcript

    def logged(self, text):
        before = self.host.journal().count(text)
        return lambda: self.host.journal().count(text) > before

    def created(self, directory, pattern="*"):
        def listing():
            return set(self.host.path(directory).glob(pattern))

        before = listing()
        return lambda: listing() - before

    def created_in_rollout(self, directory):
        """Like `created`, but ignore what appears while `up` is still fetching images."""
        is_registered = self.printed('Registered job "notes-web"')
        new_entries = functools.cache(lambda: self.created(directory))
        return lambda: is_registered() and new_entries()()

    def add_layers(self):
        """Give the application new layers with many files, and their checksums."""
        sums = []
        for layer in range(LAYERS):
            (self.site.project / f"layer{layer}").mkdir(exist_ok=True)
            for number in range(100):
                name, content = f"layer{layer}/{number}", self.random.randbytes(30_000)
                (self.site.project / name).write_bytes(content)
                sums.append(f"{hashlib.sha256(content).hexdigest()}  /{name}\n")
        (self.host.home / "sums").write_text("".join(sums))
        self.site.change_code()

    def has_intact_layers(self):
        check = "docker exec -i $(docker ps -qf 'name=^web-[0-9a-f-]+$') sha256sum -c <sums"
        return self.host.attempt(check).stdout.count(": OK") == LAYERS * 100


def interrupt_cli():
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            if CLI in process.cmdline():
                for victim in (process, *process.children(recursive=True)):
                    victim.kill()


def identity(site):
    """Return what no recovery may replace."""
    servers = site.get("/v1/operator/raft/configuration")["Servers"]
    rows = (*servers, *site.get("/v1/nodes"), *site.get("/v1/volumes?type=host"))
    return sorted(row["ID"] for row in rows)


def assert_packages_are_intact(host):
    assert host.run("dpkg --audit") == ""
    assert host.run("dpkg --verify | grep -v '^missing.* /usr/share/' || true") == ""
    host.run("systemctl is-active docker && systemctl is-active nomadpy")
    assert (
        host.attempt("systemctl is-enabled haproxy keepalived").stdout.split() == ["disabled"] * 2
    )


def test_setup_and_the_first_deployment_survive_power_cuts(tmp_path):
    with default_site(tmp_path, hosts=1, image="fresh") as site:
        cutter = Cutter(site, site.hosts[0])
        for milestone, argument, within_s in (
            (cutter.printed, "Uploading nomadpy", 1),
            (cutter.printed, "Updating the package lists", 0.5),
            (cutter.created, "/var/lib/dpkg/info", 3),
            (cutter.printed, "Setting up", 1),
            (cutter.printed, "Installing Python", 10),
            (cutter.printed, "Setting up containerd", 2),
            (cutter.created, "/var/lib/docker", 0.5),
            (cutter.created, "/var/lib/nomadpy/tls", 0.1),
            (cutter.created, "/var/lib/nomadpy/server", 0.5),
            (cutter.printed, "Checking the host", 3),
        ):
            cutter.cut("setup", f"{site.init_command} -verbose", milestone(argument), within_s)
        cutter.cut("setup", site.init_command)
        wait(site.has_every_host, "the host to return")
        assert_packages_are_intact(cutter.host)
        site.adapt_to_lab()
        members = identity(site)
        for text, within_s in (
            ("Created volume", 0.3),
            ("Registered job", 0.3),
            ("Registered job", 5),
        ):
            cutter.cut("up", site.up_command, cutter.printed(text), within_s)
            wait(site.has_every_host, "the host to return")
        cutter.cut("up", site.up_command)
        site.wait_until_working()
        assert set(members) < set(identity(site))
        assert "not in the cluster network" not in cutter.host.journal()


def test_updates_and_image_transfers_survive_power_cuts(tmp_path):
    with default_site(tmp_path, hosts=1) as site:
        cutter, dockerfile = Cutter(site, site.hosts[0]), site.project / "Dockerfile"
        copies = "".join(f"COPY layer{layer} /layer{layer}\n" for layer in range(LAYERS))
        dockerfile.write_text(dockerfile.read_text() + copies)
        cutter.add_layers()
        site.deploy()
        before, docker = identity(site), "/var/lib/docker/image/overlay2"
        upload = ("an image upload", cutter.created, ("/var/lib/nomadpy/client/images", "*/*"), 0.5)
        # Docker gives a layer a longer name while it deletes it.
        layer = ("an image load", cutter.created, (f"{docker}/layerdb/sha256", "?" * 64), 0.3)
        image = ("an image load", cutter.created, (f"{docker}/imagedb/content/sha256",), 0.05)
        rollout = ("up", cutter.printed, ("Registered job",), 3)
        container = ("up", cutter.created_in_rollout, ("/var/lib/docker/containers",), 0.5)
        started = ("up", cutter.logged, ("task=web attempt=1",), 2)
        for cuts in (
            (upload, upload, layer),
            (upload, image),
            (rollout, container),
            (layer,),
            (image,),
            (container,),
            (started,),
        ):
            with site.step("Power cuts during an update", outage=True):
                cutter.add_layers()
                for phase, milestone, arguments, within_s in cuts:
                    cutter.cut(phase, site.up_command, milestone(*arguments), within_s)
                    wait(site.has_every_host, "the host to return")
                # `up` loads the image before it changes a job. After any later cut, the update finishes without a command.
                if cuts[-1] in (layer, image):
                    site.laptop.type_in(site.up_command)
                wait(cutter.has_intact_layers, "the new release, with intact files")
        site.laptop.type_in(site.up_command)
        assert identity(site) == before


def test_adding_hosts_survives_power_cuts(tmp_path):
    with default_site(tmp_path) as site:
        site.use_cluster_add()
        site.laptop.type_in(site.init_command)
        site.adapt_to_lab()
        second, third = (Cutter(site, host) for host in site.hosts[1:])
        for cutter, directory, within_s in (
            (second, "/var/lib/nomadpy/tls", 0.3),
            (second, "/var/lib/nomadpy/server", 1),
            (third, "/var/lib/nomadpy/client", 4),
        ):
            cutter.cut("cluster add", site.add_command, cutter.created(directory), within_s)
        third.cut("cluster add", site.add_command)
        wait(site.has_every_host, "every host to be a voter and a ready node")
        assert len(identity(site)) == 2 * len(site.hosts)
        site.laptop.type_in(site.up_command)
        site.wait_until_working()
