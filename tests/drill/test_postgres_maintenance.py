"""Upgrades of `nomadpy postgres`, backups in a shared directory, and Patroni's own service registration."""

import shutil

import pytest
from jepsen_style.fixtures.postgres import base_image_archive

from tests.support.drill.postgres_site import Team
from tests.support.partners import partner
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def team(_site):
    # Downloads must precede the private network.
    base_image_archive()
    team = Team(_site.build_empty(), {})
    team.run("postgres create -memory 2048 -base-image debian:trixie-slim db")
    team.sql("CREATE TABLE visits (path text)")
    team.run("postgres attach db visits-web")
    team.run("up")
    team.start_visits()
    yield team
    team.visits.stop()


def switch_over(team, database):
    team.run(f"postgres switchover {database}")
    team.run(f"postgres update {database}")  # Waits for the replicas.


def test_a_shared_directory_restores_a_time_before_a_switchover_and_a_restored_database(team):
    site = team.site
    assert "is missing" in team.run("postgres update -backup volume:shared db", fails=True)
    team.register_shared_volume()
    team.outage_s("Enable backups", lambda: team.run("postgres update -backup volume:shared db"))
    timestamp = team.drop_table("orders")
    switch_over(team, "db")
    team.run(f"postgres restore -members 2 -to '{timestamp}' db copy")
    # The copy's first timeline began before it had an archive.
    timestamp = team.drop_table("invoices", "copy")
    switch_over(team, "copy")
    team.run(f"postgres restore -members 1 -to '{timestamp}' copy second")
    assert team.rows("orders", "second") == team.rows("invoices", "second") == list(range(1, 1001))
    for name in ("copy", "second"):
        site.nomadpy(f"postgres delete -namespace shop -data -yes {name}")


def test_a_rebuild_moves_every_member_to_the_newer_base_image(team):
    team.site.console.run(
        r"printf 'FROM debian:trixie-slim\nRUN touch /patched' | docker build -t debian:trixie-slim -"
    )
    team.outage_s("Rebuild", lambda: team.run("postgres update -rebuild db"))
    for role in ("primary", "sync replica", "replica"):
        team.run(f"alloc exec {team.member(role)['Alloc']} test -e /patched")


def test_patroni_registers_a_declared_service_and_a_denial_is_in_the_events(team):
    def get(path):
        return team.site.get(path, namespace="shop")

    def edit(script):
        team.site.console.run(f"sed -i '{script}' db.hcl")
        team.run("job run ../db.hcl")

    scope = get("/v1/job/db")["Meta"]["nomadpy_postgres"]
    team.run("postgres job db > ../db.hcl")
    edit('/NODE_NAME/a PATRONI_CONSUL_REGISTER_SERVICE = "true"')
    events = team.run(f"alloc status {team.member('primary')['Alloc']}").splitlines()
    assert any("denied" in line.lower() and scope in line for line in events)
    edit(f'/^ *task "postgres"/i service {{ name = "{scope}" }}')

    def roles():
        tags = [tag for service in get(f"/v1/service/{scope}") for tag in service["Tags"] or ()]
        return tags.count("primary"), tags.count("replica")

    wait(lambda: roles() == (1, 2), "Patroni's registrations")


def test_a_major_upgrade_keeps_every_row(team):
    prefix = partner("postgres", "postgresql=18", from_path=False).parents[1].resolve()
    # That build works only in its original prefix.
    team.site.console.write(
        "Dockerfile",
        f"FROM debian:trixie-slim\nCOPY . {prefix}\nRUN ln -s {prefix} /usr/lib/postgresql/18",
    )
    shutil.copytree(prefix, team.site.console.home / "newer", symlinks=True)
    team.site.console.run("docker build -t debian:newer -f Dockerfile newer")
    team.run("postgres create -memory 2048 -base-image debian:newer next")
    old, new = (int(team.sql("SHOW server_version_num", name)) // 10_000 for name in ("db", "next"))
    assert new > old

    def upgrade():
        team.run("postgres detach db visits-web")
        wait(lambda: all(visit.error for visit in team.visits.requests[-3:]), "writes to stop")
        team.run("postgres dump db --no-owner --no-acl > ../dump.sql")
        team.run("postgres psql next --single-transaction -v ON_ERROR_STOP=1 -f - < ../dump.sql")
        team.run("postgres attach -replace next visits-web")
        team.run("postgres delete db")

    team.outage_s(f"Upgrade from {old} to {new}", upgrade, database="next")
