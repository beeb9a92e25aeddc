"""The default drill's steps for an application whose rows and uploads are on different hosts. They run in order."""

import random
import re
import time

import pytest

from nomadpy.restore.journal import timestamp
from tests.support.drill import disaster
from tests.support.drill.default_site import default_site
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with default_site(tmp_path_factory.mktemp("journals")) as site:
        site.deploy()
        if site.hosts_of("web") == site.hosts_of("db"):
            with site.step("Move of the uploads", outage=True):
                site.nomadpy("volume move notes-uploads")
        yield site


@pytest.fixture(scope="module")
def bucket(site):
    with disaster.enabled_backups(site):
        yield


def backups(site):
    ids = {row["Name"]: row["ID"] for row in site.get("/v1/volumes?type=host")}
    return [
        site.get(f"/v1/volume/host/{ids[name]}/backups") for name in ("notes-data", "notes-uploads")
    ]


def undo_a_mistaken_down(site, expected):
    image_id = site.running_database_image()
    site.publish_database()
    with site.step("A mistaken down -v", outage=True):
        printed = site.nomadpy("down -v -yes")
        assert (printed.count(expected), site.get("/v1/volumes?type=host")) == (3, [])
        print(printed, site.laptop.type_in(re.search(r"nomadpy up -restore", printed)[0]))
    assert site.running_database_image() == image_id


def test_down_v_is_undone_without_backups(site):
    undo_a_mistaken_down(site, "keeps the data for a day")


def test_down_v_is_undone_from_its_last_backup(site, bucket):
    undo_a_mistaken_down(site, "after backup")


def test_no_row_lacks_its_file_after_ten_restores_to_random_times(site, bucket):
    assert site.hosts_of("web") != site.hosts_of("db")
    for _ in range(3):
        site.nomadpy("backup run")
    site.client.stop()
    data, uploads = ([row["Time"] for row in rows[-3:]] for rows in backups(site))
    print("Seconds between captures:", [(b - a) / 1e9 for a, b in zip(data, uploads, strict=True)])
    rng, counts = random.Random(1), set()
    # The first time selects a database backup whose uploads were captured later.
    for time_ns in (data[1], *(rng.randrange(uploads[0], uploads[2] + 10**10) for _ in range(9))):
        started = time.time()
        printed = site.nomadpy(f"backup restore -yes -to {timestamp(time_ns)} notes")
        assert not re.search("different times|is pending", printed), printed
        rows = set(wait(site.client.stored, "the site"))
        assert rows <= set(site.client.stored("uploads"))
        counts.add(len(rows))
        print(f"{timestamp(time_ns)}: {len(rows)} rows in {time.time() - started:.0f} s")
    assert len(counts) > 1


def test_losing_the_cluster_does_not_undo_a_restore(site, bucket):
    rejected = site.client.stored()
    print(site.nomadpy(f"backup restore -yes -to {timestamp(backups(site)[1][0]['Time'])} notes"))
    restored = wait(site.client.stored, "the site")
    disaster.destroy(site)
    site.hosts.append(site.laptop.rent_server("new"))
    printed = site.nomadpy(disaster.restore_command(site.hosts))
    assert "different times" not in printed
    assert wait(site.client.stored, "the site") == restored != rejected
