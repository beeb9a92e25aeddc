"""A year in the life of one application, on a cluster that the previous release set up. NOMADPY_YEAR_SEED orders the events."""

import os
import random
import re
import secrets
import shutil
import time
from datetime import datetime

import pytest

from nomadpy.restore.journal import timestamp
from tests.drill.test_default_upgrade import previous_cli
from tests.drill.test_distribution_upgrade import (
    APT,
    offer_new_wheels,
    python_of,
    remove_old_python,
    upgrade,
)
from tests.support.drill import disaster
from tests.support.drill.application_images import build_images
from tests.support.drill.drill_releases import PREVIOUS
from tests.support.drill.year import IMAGES, rent, running_year
from tests.support.upgrade.joined_cluster import release
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def year(tmp_path_factory):
    with running_year(tmp_path_factory.mktemp("journals")) as year:
        set_up(year)
        yield year


def set_up(year):
    release(PREVIOUS, year.site.laptop.host.home / "previous")
    with previous_cli(year.site):
        year.site.use_cluster_add()
        year.site.create_cluster()
        year.app.deploy()
        year.use_new_bucket_key()
    wait(lambda: year.app.write() or True, "the first write")


def upgrade_nomadpy(year):
    year.nomadpy("cluster upgrade -yes")
    year.nomadpy("cluster finalize")
    year.nomadpy("up")


def deploy(year):
    year.app.edit("compose.yaml", "POLLING_FREQUENCY=6", "POLLING_FREQUENCY=61")
    year.nomadpy("up")


def move_and_delete_a_tag(year):
    images = year.site.get("/v1/images/stack/miniflux")
    (digest,) = (row["Pin"]["Digest"] for row in images if row["Task"] == "db")
    year.publish("db")
    assert "outdated" in year.nomadpy("stack outdated", fails=True)
    year.site.registry.delete_manifest("postgres", digest)
    year.site.registry.delete_tag(IMAGES["db"])
    year.nomadpy("up")
    year.nomadpy("restart db")


def rotate_a_password(year):
    password = secrets.token_hex()
    year.nomadpy(f"exec db psql -U miniflux -c \"ALTER USER miniflux PASSWORD '{password}'\"")
    year.app.type_in(re.search(r"run: (.*)", year.nomadpy(f"env set PASSWORD={password}"))[1])
    year.nomadpy("up")  # The checkout's .env still has the old password.
    assert password in year.nomadpy("exec miniflux printenv DATABASE_URL")


def rotate_the_buckets_key(year):
    year.use_new_bucket_key()
    year.site.nomadpy(f"backup verify {disaster.RECOVERY_FILE}")


def leak_memory(year):
    def database():
        return [host.run("pgrep -ox postgres") for host in year.site.hosts_of("db")]

    before, leak = database(), "print(len([b'x' * 2**20 for _ in range(3000)]))"
    year.nomadpy(f'exec miniflux python3 -c "{leak}"', fails=True)
    wait(lambda: "job/miniflux-miniflux" in str(year.alerts()), "an alert about the leak")
    assert database() == before


def run_chaos(year):
    year.nomadpy("chaos -yes")


def update_haproxy_and_docker(year):
    for host in year.site.hosts:
        host.run(f"apt-get update && {APT} install --reinstall haproxy docker.io")
        host.run("systemctl restart docker")
    programs = "for pid in $(pgrep -x haproxy); do readlink /proc/$pid/exe; done; true"
    for host in year.site.hosts:
        wait(
            lambda h=host: set(h.run(programs).split()) == {"/usr/sbin/haproxy"}, "the new HAProxy"
        )


def upgrade_the_distribution(year):
    for host in year.site.hosts:
        offer_new_wheels(host)
        upgrade(host)
        remove_old_python(host)
        host.reboot()
        wait(year.site.has_every_host, f"{host.name} to return")
        assert python_of(host) == "python3.13"


def lose_a_host(year):
    site, year.may_lose_after = year.site, year.replica()["Time"] / 1e9
    (old,), new = site.hosts_of("db"), rent(site.laptop, "spare")
    old.power_off()
    advice = f"cluster replace {old.name} USER@NEW"
    wait(lambda: advice in str(site.get("/v1/alerts")), "an alert with the next step")
    site.hosts[site.hosts.index(old)] = new
    year.nomadpy(f"cluster replace -yes {old.name} root@{new.address}")


def run_down_v_by_mistake(year):
    year.app.type_in(re.search(r"nomadpy up -restore", year.nomadpy("down -v -yes"))[0])


def roll_back(year):
    year.publish("miniflux")
    assert "miniflux: update" in year.nomadpy("redeploy -pull miniflux")
    with year.site.registry.outage():
        year.nomadpy("rollback")


def restore_the_application(year):
    year.may_lose_after = time.time()
    year.nomadpy("backup run")
    moment = timestamp(time.time_ns())
    year.nomadpy(
        "exec db psql -U miniflux -c \"DELETE FROM categories WHERE title LIKE 'entry-%'\""
    )
    year.nomadpy(f"backup restore -yes -to {moment} miniflux")


def lose_the_cluster(year):
    site = year.site
    checkout = shutil.copytree(year.app.directory, site.lab.shared / "checkout")
    disaster.destroy(site)
    year.app.directory = shutil.copytree(checkout, site.laptop.host.home / "miniflux")
    site.hosts += [rent(site.laptop, f"new{n}") for n in (1, 2, 3)]
    with site.registry.outage():
        printed = site.nomadpy(disaster.restore_command(site.hosts))
    assert "gets no tunnel" not in printed
    times = disaster.restored_times(printed)
    year.may_lose_after = datetime.fromisoformat(times["volume", "miniflux-db"]).timestamp()
    build_images(site.laptop.host, images=IMAGES.values())


SEAMLESS = [deploy, rotate_the_buckets_key, roll_back]
EVENTS = [
    *SEAMLESS,
    move_and_delete_a_tag,
    rotate_a_password,
    leak_memory,
    run_chaos,
    update_haproxy_and_docker,
    upgrade_the_distribution,
    lose_a_host,
    run_down_v_by_mistake,
    restore_the_application,
    lose_the_cluster,
]
random.Random(int(os.environ.get("NOMADPY_YEAR_SEED", "1"))).shuffle(EVENTS)


@pytest.mark.parametrize("event", [upgrade_nomadpy, *EVENTS])
def test_the_application_is_as_well_protected_as_before(year, event):
    with year.step(event.__name__, outage=event not in (upgrade_nomadpy, *SEAMLESS)):
        event(year)
