"""The previous release sets up the default site, with a database and backups, and is upgraded under load. The steps run in order."""

import contextlib
import http.client
import json
import re
import shlex
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from jepsen_style.fixtures.postgres import base_image_archive
from jepsen_style.lab.lan import GATEWAY

from nomadpy import __version__
from nomadpy.demo.client import ApiError
from tests.drill.test_default_hosts import VISITS, add_database, errors, lock_holder
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.default_site import default_site
from tests.support.drill.drill_load import Stream
from tests.support.drill.drill_releases import PREVIOUS, PREVIOUS_VERSION
from tests.support.drill.queued_runs import QueuedRuns
from tests.support.drill.warm_calls import WarmCalls
from tests.support.drill.work_server import work_server
from tests.support.s3_servers import s3_server
from tests.support.upgrade.joined_cluster import release
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

CLI = "/usr/local/bin/nomadpy"
SDK_SCRIPT = """
import sys
from nomadpy import sdk
NAME = sys.argv[1]
task = sdk.task("greet", ["/bin/echo", "hello from the SDK"])
with sdk.Client() as client:
    client.wait(client.run(sdk.job(NAME, sdk.group("greet", task), type="batch")))
    print(*(line.message for line in client.logs(NAME)))
"""


@contextlib.contextmanager
def previous_cli(site, version=PREVIOUS_VERSION):
    """Make `nomadpy` on the laptop the release in its directory `previous`, which must be `version`."""
    host = site.laptop.host
    current = host.run(f"cat {CLI}")
    host.write(CLI, current.replace(f"PYTHONPATH={ROOT}", f"PYTHONPATH={host.home}/previous"))
    try:
        assert version in site.nomadpy("version")
        yield
    finally:
        host.write(CLI, current)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    base_image_archive()  # Downloads must precede the private network.
    with (
        default_site(tmp_path_factory.mktemp("journals")) as site,
        s3_server("minio", GATEWAY, tls=True) as s3,
        s3_server("minio", GATEWAY) as plain_s3,
    ):
        home = site.laptop.host.home
        release(PREVIOUS, home / "previous")
        variables = s3.environment | {
            "AWS_CA_BUNDLE": shutil.copy(s3.environment["AWS_CA_BUNDLE"], home)
        }
        exports = shlex.join(f"{name}={value}" for name, value in variables.items())
        for host in site.hosts:
            # The previous release's setup only prints this rule.
            host.run("ufw allow proto udp from 10.88.0.0/24 to any port 4651")
        with previous_cli(site):
            site.use_cluster_add()
            site.deploy()
            add_database(site)
            site.laptop.type_in(
                f"{exports} nomadpy postgres update -backup s3://{s3.new_bucket()}/pg pg"
            )
            site.nomadpy("postgres backup pg")
            back_up_uploads(site, plain_s3)
        assert set(versions(site)) == {PREVIOUS_VERSION}
        yield site


def back_up_uploads(site, s3):
    settings = {
        "repository": f"s3:{s3.environment['AWS_ENDPOINT_URL']}/{s3.new_bucket()}",
        "password": "drill",
        "environment.AWS_ACCESS_KEY_ID": s3.environment["AWS_ACCESS_KEY_ID"],
        "environment.AWS_SECRET_ACCESS_KEY": s3.environment["AWS_SECRET_ACCESS_KEY"],
    }
    site.nomadpy(
        "cluster set " + shlex.join(f"volume_backups.{k}={v}" for k, v in settings.items())
    )
    site.backed_up = set(site.client.ledger)
    wait(
        lambda: not site.laptop.attempt("nomadpy volume backup create notes-uploads").returncode,
        "the first backup",
    )
    site.old_backup = re.search(
        r"(?m)^[0-9a-f]{8}", site.nomadpy("volume backup list notes-uploads")
    )[0]


def versions(site):
    return [server["Version"] for server in site.get("/v1/cluster/status")["Servers"]]


def containers(site):
    """Leave out the warm workers. A new agent restarts one that had a run, because only that stops the run's work."""
    command = "docker ps --format '{{.ID}} {{.Names}}' | grep -v ' echo-' | sort"
    return [host.run(command) for host in site.hosts]


def count_visits(site, database="pg"):
    return int(
        site.nomadpy(f"postgres psql {database} -At -c 'SELECT count(*) FROM visits'").split()[-1]
    )


@contextlib.contextmanager
def visits(site):
    """Yield the requests that write to the database during the block, and check that none of their rows is lost."""

    def send(host, _number):
        with contextlib.closing(http.client.HTTPConnection(VISITS)) as connection:
            with socket.create_connection((host.address, 443), 15) as plain:
                connection.sock = site.tls.wrap_socket(plain, server_hostname=VISITS)
            connection.request("GET", "/")
            if (status := connection.getresponse().status) != 200:
                raise ApiError(str(status))

    # An election during the order delays the site's certificate by two minutes.
    for host in site.running_hosts():
        wait(lambda host=host: send(host, 0) or True, "a certificate", ignoring=OSError)
    before = count_visits(site)
    stream = Stream(send, site.running_hosts, 0.3)
    try:
        yield stream.requests
        stream.wait_until_steady()
    finally:
        stream.stop()
    failed = len(errors(stream.requests))
    print(f"{VISITS}: {len(stream.requests)} requests, {failed} failed")
    assert count_visits(site) >= before + len(stream.requests) - failed


def use_previous_tools(site, name):
    with previous_cli(site), site.step(f"Update with the previous CLI, {name}", outage=True):
        for command in (
            "status",
            "node status",
            "postgres status pg",
            "volume backup create notes-uploads",
        ):
            site.nomadpy(command)
        site.change_code()
        site.laptop.type_in(site.up_command)
    (site.project.parent / "script.py").write_text(SDK_SCRIPT)
    python = re.search(r"exec (\S+)/nomadpy", site.laptop.host.run(f"cat {CLI}"))[1] + "/python"
    for version, path in (("previous", "../previous"), ("current", "")):
        output = site.laptop.type_in(
            f"PYTHONPYCACHEPREFIX=/var/tmp/bytecode PYTHONPATH={path} {python} ../script.py {name}-{version}"
        )
        assert "hello from the SDK" in output


def test_the_upgrade_fails_no_request_or_run_and_restarts_no_container(site):
    with work_server() as ledger:
        runs = QueuedRuns(site, ledger)
        with previous_cli(site):
            runs.submit()
        before = containers(site)
        plan = " ".join(site.nomadpy("cluster upgrade -dry-run").split())
        assert re.search(r"keeps its files when it restarts: [^:]*notes-db", plan)
        assert "or for `nomadpy node lost`: queued" in plan
        assert set(versions(site)) == {PREVIOUS_VERSION}
        with site.step("Upgrade"), visits(site) as requests:
            site.nomadpy("cluster upgrade -yes")
        assert not errors(requests)
        assert all(version.startswith(__version__) for version in versions(site))
        assert containers(site) == before
        runs.finish()


def test_the_cluster_can_go_back_to_the_distributions_python_until_it_is_finalized(site):
    def pythons():
        programs = (
            host.run(f"readlink /proc/{host.main_pid('nomadpy')}/exe") for host in site.hosts
        )
        return {program.split("/")[1] for program in programs}

    before = containers(site)
    assert pythons() == {"opt"}
    with site.step("Go back"), visits(site) as requests:
        site.nomadpy(f"cluster upgrade -yes -to {PREVIOUS_VERSION}")
        assert (set(versions(site)), pythons()) == ({PREVIOUS_VERSION}, {"usr"})
        site.nomadpy("cluster upgrade -yes")
    assert not errors(requests)
    assert (containers(site), pythons()) == (before, {"opt"})


def test_the_previous_cli_and_sdk_work_before_and_after_finalization(site):
    use_previous_tools(site, "pending")
    with site.step("Finalize"):
        site.nomadpy("cluster finalize")
    use_previous_tools(site, "finalized")


def test_the_previous_releases_jobs_get_the_new_defaults(site):
    assert site.get("/v1/operator/scheduler/configuration")["SchedulerConfig"][
        "MemoryOversubscriptionEnabled"
    ]
    assert "corrupts them" in site.nomadpy("job scale notes-db 2", fails=True)
    (host,) = site.hosts_of("cache")
    find = "docker ps -qf 'name=^cache-[0-9a-f-]{36}$'"
    with site.step("Crash a container from the previous release", outage=True):
        host.run(f"docker exec $({find}) sh -c 'echo kept >/tmp/file'")
        host.run(f"kill -9 $(docker inspect -f '{{{{.State.Pid}}}}' $({find}))")
    assert host.run(f"docker exec $({find}) cat /tmp/file").strip() == "kept"


def test_the_next_up_keeps_the_pinned_image_and_replaces_no_container(site):
    before, deployed = containers(site), site.database_images[-1]
    assert deployed.digest in site.nomadpy("stack history -json notes")
    site.publish_database()
    with site.step("Deploy after the tag has moved"):
        site.laptop.type_in(site.up_command)
    assert containers(site) == before
    assert deployed.digest in site.nomadpy("stack history -json notes")
    with site.step("Restart the pinned database", outage=True):
        site.nomadpy("job restart -yes notes-db")
    assert site.running_database_image() == deployed.id


def test_the_version_notes_keep_the_data_and_the_earlier_backups(site):
    with site.step("Update the database and the stack", outage=True), visits(site):
        site.nomadpy("postgres update -rebuild pg")
        site.laptop.type_in(site.up_command)
    assert not json.loads(site.nomadpy("postgres status -json pg"))["Problems"]
    site.nomadpy("postgres backup pg")
    site.nomadpy("postgres restore -members 1 pg copy")
    assert count_visits(site, "copy") == count_visits(site)
    assert site.old_backup in site.nomadpy("volume backup list notes-uploads")


def restart_agent(site, host, delay_s=0):
    drop_in = "/run/systemd/system/nomadpy.service.d/delay.conf"
    host.run(f"mkdir -p $(dirname {drop_in})")
    host.write(drop_in, f"[Service]\nExecStartPre=/bin/sleep {delay_s}\n")
    host.run("systemctl daemon-reload && systemctl restart nomadpy")
    host.run(f"rm {drop_in} && systemctl daemon-reload")
    site.wait_until_working()
    wait(lambda: not site.get("/v1/alerts/silences?namespace=*"), "the grace period to end")


@contextlib.contextmanager
def warm_runs(site):
    """Send runs to warm workers during the block, and check that each has one result."""
    with ThreadPoolExecutor() as pool, work_server() as ledger:
        calls = WarmCalls(site, ledger)
        try:
            calls.start(pool)
            yield
        finally:
            calls.stop()
        calls.check()
    site.nomadpy("job stop -purge echo")


def test_agent_restarts_fail_no_request_or_run_and_restart_no_container(site):
    primary = lock_holder(site, json.loads(site.nomadpy("postgres status -json pg"))["ID"])
    assert primary
    with warm_runs(site):
        before = containers(site)
        with site.step("Restart each agent"), visits(site) as requests:
            for host in site.hosts:
                # Heartbeats expire within 30 seconds. So does the primary's lock, which would cause a failover.
                for delay_s in [0] * 5 if host is primary else [35]:
                    restart_agent(site, host, delay_s)
        assert containers(site) == before
    assert not errors(requests)
    assert 'network policy: error="node not found"' not in primary.journal()


def test_a_volume_backup_from_the_previous_release_is_restored(site):
    site.client.stop()
    newest = max(site.client.stored("uploads"))
    site.nomadpy("job stop notes-web")
    wait(lambda: not site.hosts_of("web"), "the volume's writer to stop")
    site.nomadpy(f"volume backup restore notes-uploads {site.old_backup}")
    site.laptop.type_in(site.up_command)
    restored = set(wait(lambda: site.client.stored("uploads"), "the restored uploads"))
    assert site.backed_up
    assert site.backed_up <= restored
    assert newest not in restored
