"""`chaos -explore` on the reference applications, across three hosts. Each finding is confirmed without a relay."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.drill.default_site import default_site
from tests.support.drill.reference_applications import Django, OnCluster, WordPress
from tests.support.faults.reference_project import OPTIONS, WORDPRESS_SETUP
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

HANG_S = 11


@pytest.fixture(scope="module")
def platform(tmp_path_factory):
    with default_site(tmp_path_factory.mktemp("journals")) as site:
        site.create_cluster()
        yield OnCluster(site)


def explore(application, *, fails, **options):
    """Return the kinds of each finding, by the failure that replays it."""
    application.build_images(application.platform.laptop.host)
    (application.directory / "nomadpy-chaos.yaml").write_text(json.dumps(OPTIONS | options))
    printed = application.type_in("chaos -explore -json", fails=fails)
    result, _ = json.JSONDecoder().raw_decode(printed[printed.index("\n{") + 1 :])
    assert not result["Unconfirmed"]
    return {finding["Replay"]: finding["Kinds"] for finding in result["Findings"]}


def check_missing_timeouts(application, findings, links):
    """Deploy the application, and see a request wait for as long as Docker pauses each of the links' callees."""
    hangs = {
        spec.partition("=")[2].split()[0] for spec, kinds in findings.items() if "hang" in kinds
    }
    assert hangs == links
    application.deploy()
    for link in links:
        host, container = application.container(link.partition("/")[2])
        host.run(f"docker pause {container}")
        with ThreadPoolExecutor() as pool:
            writing = pool.submit(application.write)
            try:
                with pytest.raises(TimeoutError):
                    writing.result(HANG_S)
            finally:
                host.run(f"docker unpause {container}")


def copies_after_a_reset(wordpress):
    """Slow down the INSERT with a trigger, have the kernel abort its connection, and count the posts."""

    def sql(statement):
        host, container = wordpress.container("db")
        return host.run(f'docker exec {container} mariadb -N wordpress -e "{statement}"').strip()

    sql("CREATE TRIGGER slow AFTER INSERT ON wp_posts FOR EACH ROW SET @slept = SLEEP(4)")
    host, container = wordpress.container("wordpress")
    pid = host.run(f"docker inspect -f '{{{{.State.Pid}}}}' {container}").strip()
    sleeping = "SELECT id FROM information_schema.processlist WHERE state = 'User sleep'"
    with ThreadPoolExecutor() as pool:
        writing = pool.submit(wordpress.request, "POST", "/items?number=777")
        wait(lambda: sql(sleeping), "the INSERT")
        host.run(f"nsenter -t {pid} -n ss --kill dport = :3306")
        writing.result()
    return int(sql("SELECT count(*) FROM wp_posts WHERE post_title = '777'"))


def test_django_only_lacks_timeouts(platform):
    django = Django(platform)
    findings = explore(django, fails=False)
    check_missing_timeouts(django, findings, {"nginx/web", "web/db"})
    # Both applications have containers named db and nginx.
    django.type_in("down -v")


def test_wordpress_stores_a_post_twice_when_a_reply_is_lost(platform):
    wordpress = WordPress(platform)
    findings = explore(wordpress, fails=True, setup=WORDPRESS_SETUP)
    check_missing_timeouts(wordpress, findings, {"nginx/wordpress", "wordpress/db"})
    duplicates = [spec for spec, kinds in findings.items() if "duplicated-write" in kinds]
    assert "lose-reply=wordpress/db INSERT wp_posts" in duplicates
    assert copies_after_a_reset(wordpress) == 2
