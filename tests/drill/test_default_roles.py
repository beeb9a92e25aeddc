"""Server roles on the default site, through a lost quorum, a replacement, a restore and a promotion. Each step needs the one before it."""

import contextlib
import re

import pytest

from tests.support.drill import disaster
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def site(_site):
    site = _site.build_default()
    with contextlib.ExitStack() as site.cleanup:
        yield site


def voters(site):
    return sum(server["Voter"] for server in site.get("/v1/cluster/status")["Servers"])


def lose_database_host(site):
    for volume in site.get("/v1/volumes?type=host"):
        site.nomadpy(f"volume replica enable {volume['ID']}")
    (host,) = site.hosts_of("db")
    host.power_off()
    return host


def test_cluster_status_reports_a_lost_quorum(site):
    with site.step("Lost quorum", outage=True):
        for host in site.hosts[1:]:
            host.run("systemctl stop nomadpy")
        wait(
            lambda: "its quorum" in site.laptop.attempt("nomadpy cluster status").stdout,
            "the error",
        )
        printed = site.nomadpy("cluster status", fails=True)
        for host in site.hosts[1:]:
            host.run("systemctl restart nomadpy")
    assert "2 of 3 servers do not respond: h2, h3" in printed
    assert not re.search(r"\bready\b", printed)


def test_stack_ps_names_the_dead_host_and_the_command_that_replaces_it(site):
    site.writer, site.client = site.client, None
    site.writer.stop()
    old, new = lose_database_host(site), site.laptop.rent_server("h4")
    advice = f"nomadpy cluster replace {old.name} USER@NEW"
    wait(lambda: advice in site.laptop.attempt("nomadpy stack ps notes").stdout, "the advice")
    assert "missing compatible" not in site.nomadpy("stack ps notes")
    site.hosts[site.hosts.index(old)] = new
    printed = site.nomadpy(f"cluster replace -yes {old.name} root@{new.address}")
    assert printed.index("Recovering the volume") < printed.index("Uploading nomadpy")
    site.wait_until_working()
    site.cleanup.enter_context(disaster.enabled_backups(site))
    # The context keeps the name of the first host, even if that is the one that died.
    assert old.name not in site.backup_setup_output.replace(f'context "{old.name}"', "")


def test_a_client_becomes_a_server_while_its_tasks_run(site):
    host = site.hosts[-1]
    site.nomadpy(f"cluster remove -yes {host.name}")
    site.nomadpy(f"cluster add root@{host.address}")
    (site.project / "sleep.hcl").write_text(
        'job "sleep" {\ntype = "system"\ntask "t" {\ndriver = "exec"\n'
        'config {\ncommand = "/bin/sleep"\nargs = ["98765"]\n}\n}\n}\n'
    )
    site.nomadpy("job run sleep.hcl")
    pid = wait(lambda: host.attempt("pgrep -xf '/bin/sleep 98765'").stdout, "the task")
    assert voters(site) == 2
    site.nomadpy("backup run")  # The next step restores it.
    for _ in range(2):
        site.nomadpy(f"cluster add -server -client root@{host.address}")
        assert voters(site) == 3
    site.wait_until_working()
    assert host.run("pgrep -xf '/bin/sleep 98765'").split() == pid.split()


def test_a_backup_with_two_servers_is_restored_with_three(site):
    disaster.destroy(site)
    site.hosts += [site.laptop.rent_server(f"new-{name}") for name in "abc"]
    printed = site.nomadpy(disaster.restore_command(site.hosts[:2], "-dry-run"))
    assert "tolerates no server failure" in printed
    assert "Without -dry-run, these rules are added" in printed
    assert "4647" not in site.hosts[0].run("ufw status")
    site.nomadpy(disaster.restore_command(site.hosts))
    site.wait_until_working()
    assert voters(site) == 3
    assert set(site.writer.ledger) <= set(site.writer.stored())
