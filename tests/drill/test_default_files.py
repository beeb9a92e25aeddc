"""The default drill's steps for a mounted file that its service writes. They run in order."""

import contextlib
import secrets

import pytest
import yaml
from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each

from nomadpy.models.allocations.written_file import decode_saved
from nomadpy.models.stacks.variables import saved_path
from tests.support.drill import disaster
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

VARIABLE = saved_path("wiki", "editor", "/wiki.conf")


@pytest.fixture(scope="module")
def site(_site):
    site = _site.build_default()
    editor = {
        "build": ".",
        "init": True,
        "command": ["sh", "-c", "cp /wiki.conf /at-start; exec sleep 86400"],
        "volumes": ["./wiki.conf:/wiki.conf"],
    }
    (site.project / "wiki.conf").write_text("original\n")
    (site.project / "wiki.yaml").write_text(
        yaml.safe_dump({"name": "wiki", "services": {"editor": editor}})
    )
    site.nomadpy("up -f wiki.yaml")
    return site


def run_in_editor(site, script):
    (host,) = wait(lambda: site.hosts_of("editor"), "the service to run", seconds=240)
    (container,) = host.run("docker ps -qf 'name=^editor-[0-9a-f-]{36}$'").split()
    return host.run(f"docker exec {container} sh -c '{script}'")


def saved_content(site):
    return decode_saved(VARIABLE, site.get(f"/v1/var/{VARIABLE}")["Items"]).content.decode()


@contextlib.contextmanager
def surviving_write(site):
    """Append a line without syncing it. After the block, the service must have started with that line."""
    content = run_in_editor(site, f"echo {secrets.token_hex()} >> /wiki.conf; cat /wiki.conf")
    wait(lambda: saved_content(site) == content, "the periodic save")
    yield
    assert run_in_editor(site, "cat /at-start") == content


def test_the_file_survives_a_power_cut_of_all_hosts(site):
    with surviving_write(site), site.step("Power cut after a file was written", outage=True):
        on_each(site.hosts, Host.power_off)
        on_each(site.hosts, Host.power_on)


def test_a_lost_host_that_returns_does_not_bring_back_its_older_file(site):
    (host,) = site.hosts_of("editor")
    with site.step("Loss of the written file's host", outage=True):
        with surviving_write(site):
            host.power_off()
        content = run_in_editor(site, "echo newer >> /wiki.conf; cat /wiki.conf")
        wait(lambda: saved_content(site) == content, "the periodic save")
        host.power_on()
    assert host not in site.hosts_of("editor")
    assert run_in_editor(site, "cat /wiki.conf") == saved_content(site) == content


def test_the_file_survives_the_loss_of_the_cluster(site):
    with disaster.enabled_backups(site), surviving_write(site):
        site.nomadpy("backup run")
        site.client.stop()
        disaster.destroy(site)
        site.hosts.append(site.laptop.rent_server("new"))
        site.nomadpy(disaster.restore_command(site.hosts))
