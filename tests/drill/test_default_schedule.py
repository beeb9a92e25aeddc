"""The default site, with a schedule and a migration, through planned and unplanned interruptions. The steps run in order."""

import collections
import itertools
import re
import shlex
from contextlib import ExitStack

import pytest
import yaml

from tests.support.drill.default_site import default_site
from tests.support.drill.work_server import work_server
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PERIOD_S, WORK_S = 60, 25
MIGRATE = (
    "until psql $$DATABASE_URL -c ''; do sleep 1; done; "
    "psql $$DATABASE_URL -c 'CREATE TABLE IF NOT EXISTS migrations (release text)' "
    '-c "INSERT INTO migrations VALUES ($$(cat /app/release))"'
)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with default_site(tmp_path_factory.mktemp("journals")) as site, work_server() as ledger:
        site.ledger = ledger
        for gate in ("start", "end"):
            ledger.gates[gate].set()
        start, end = (
            f"wget -qO- {ledger.url}/hold/{gate}/$${{NOMAD_JOB_ID##*-}}"
            for gate in ("start", "end")
        )
        bill = f"{start} && sleep {WORK_S} && {end}"
        file = site.project / "compose.yaml"
        project = yaml.safe_load(file.read_text())
        services, web = project["services"], project["services"]["web"]
        services["billing"] = {
            "build": ".",
            "command": ["sh", "-c", bill],
            "x-nomadpy-schedule": "* * * * *",
        }
        services["migrate"] = {
            "build": ".",
            "command": ["sh", "-c", MIGRATE],
            "environment": dict(web["environment"]),
            "depends_on": ["db"],
        }
        web["depends_on"] = {name: {"condition": "service_started"} for name in web["depends_on"]}
        web["depends_on"]["migrate"] = {"condition": "service_completed_successfully"}
        file.write_text(yaml.safe_dump(project))
        site.deploy()
        yield site


def launches(site, gate):
    return [int(launch) for launch, _ in site.ledger.arrivals[gate]]


def next_run(site):
    """Wait until a run starts, and return its host."""
    count = len(launches(site, "start"))
    wait(lambda: len(launches(site, "start")) > count, "the next run", seconds=3 * PERIOD_S)
    _, address = site.ledger.arrivals["start"][-1]
    return next(host for host in site.hosts if host.address == address)


def check_runs(site):
    """Every launch so far has started once and finished once."""
    next_run(site)
    *started, _ = launches(site, "start")
    assert collections.Counter(launches(site, "end")) == dict.fromkeys(started, 1)
    gaps = {later - earlier for earlier, later in itertools.pairwise(launches(site, "start"))}
    assert gaps == {PERIOD_S}


def migrations(site):
    query = shlex.quote('psql "$DATABASE_URL" -Atc "SELECT release FROM migrations"')
    return re.findall(r"(?m)^\d+", site.nomadpy(f"exec -T web sh -c {query}"))


def test_cluster_reboot_lets_each_run_finish(site):
    first = next_run(site)
    others = [host for host in site.hosts if host is not first]
    with site.step("cluster reboot during a run", outage=True), ExitStack() as firmware:
        for host in site.hosts:
            firmware.enter_context(host.restarting())
        printed = site.nomadpy(f"cluster reboot -yes {first.name}")
        site.nomadpy(f"cluster reboot -yes {' '.join(host.name for host in others)}")
    assert "Batch work that must finish first: notes-billing/" in printed
    check_runs(site)


def test_a_run_whose_agent_stops_is_not_repeated(site):
    host = next_run(site)
    with site.step("Kill an agent during a run", outage=True):
        # A clean stop would announce a restart, for which the servers wait anyway.
        host.run("systemctl kill --kill-who=main -s STOP nomadpy")
        wait(lambda: "may still be running" in site.laptop.attempt("nomadpy ps").stdout, "ps")
        host.run("systemctl kill --kill-who=main -s KILL nomadpy; systemctl restart nomadpy")
    check_runs(site)


def test_a_rollback_does_not_run_the_old_migration(site):
    with site.step("Update", outage=True):
        site.change_code()
        site.laptop.type_in(f"env -u NOMADPY_MONITOR {site.up_command}")
    with site.step("Roll back", outage=True):
        site.nomadpy("stack rollback notes")
        site.release = "1"
    assert migrations(site) == ["1", "2"]
    check_runs(site)


def test_a_preview_leaves_the_database_and_the_schedule_alone(site):
    with site.step("Preview"):
        (site.project / "release").write_text("3")
        site.nomadpy("up -preview branch")
        next_run(site)
        site.nomadpy("down -preview branch")
    assert migrations(site) == ["1", "2"]
    check_runs(site)
