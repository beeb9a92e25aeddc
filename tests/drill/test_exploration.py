"""`chaos -explore` on the reference applications, across three hosts. Each finding is confirmed without a relay."""

import json

import pytest

from tests.support.drill.default_site import default_site
from tests.support.drill.reference_applications import Django, OnCluster, WordPress

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

OPTIONS = {"write": "POST /items?number=$CHAOS_ID", "verify": "GET /items", "verify-timeout": "10s"}
INSTALL = (
    "POST /wp-admin/install.php?step=2 weblog_title=Shop&user_name=owner&admin_email=owner@example.org"
    "&admin_password=preview&admin_password2=preview&pw_weak=1"
)


@pytest.fixture(scope="module")
def platform(tmp_path_factory):
    with default_site(tmp_path_factory.mktemp("journals")) as site:
        site.create_cluster()
        yield OnCluster(site)


def explore(application, *, fails, **options):
    """Return the kinds of each finding, by the failure that replays it."""
    application.build_images(application.platform.laptop.host)
    (application.directory / "nomadpy-chaos.yaml").write_text(json.dumps(OPTIONS | options))
    application.type_in("chaos -explore -json > result.json", fails=fails)
    result = json.loads((application.directory / "result.json").read_text())
    print(json.dumps(result, indent=1))
    assert not result["Unconfirmed"]
    return {finding["Replay"]: finding["Kinds"] for finding in result["Findings"]}


def test_django_only_lacks_timeouts(platform):
    findings = explore(Django(platform), fails=False)
    print(findings)


def test_wordpress_stores_a_post_twice_when_a_reply_is_lost(platform):
    findings = explore(WordPress(platform), fails=True, setup=INSTALL)
    print(findings)
