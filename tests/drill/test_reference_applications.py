"""Django, WordPress and Redis with Sentinel are updated, restarted and rolled back under traffic. Docker Compose is the control."""

import contextlib
import os

import pytest
from jepsen_style.lab.lab import running_lab

from tests.support.drill.default_site import default_site
from tests.support.drill.laptop import Laptop
from tests.support.drill.production_image import build_stock_images
from tests.support.drill.reference_applications import (
    Django,
    OnCluster,
    OnCompose,
    Sentinel,
    StepResult,
    WordPress,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

DEPLOYS = int(os.environ.get("NOMADPY_REFERENCE_DEPLOYS", "10"))
CONTROL_DEPLOYS = 2


@pytest.fixture(scope="module", params=[OnCluster, OnCompose])
def platform(request, tmp_path_factory):
    journals = tmp_path_factory.mktemp("journals")
    if request.param is OnCluster:
        with default_site(journals) as site:
            site.create_cluster()
            yield OnCluster(site)
    else:
        with running_lab(journals) as lab:
            laptop = Laptop(lab, "control")
            build_stock_images(laptop.host)
            yield OnCompose(laptop)


@pytest.fixture
def deploy(platform):
    with contextlib.ExitStack() as cleanup:

        def deploy(kind):
            kind.build_images(platform.laptop.host)
            application = kind(platform)
            cleanup.callback(application.type_in, "down -v")
            cleanup.callback(application.type_in, "logs --tail 10")
            application.deploy()
            return application

        yield deploy


@pytest.fixture
def measure(record_reference):
    def measure(application, step, action, times=1):
        """Repeat an action under traffic, and return the errors of the failed writes. None may be lost."""
        with application.traffic() as requests:
            for _ in range(times):
                action()
        errors = [sent.error for sent in requests if sent.error]
        slowest_s = round(max(sent.ended - sent.started for sent in requests), 1)
        result = StepResult(
            application.name,
            application.platform.name,
            step,
            times,
            len(requests),
            len(errors),
            slowest_s,
        )
        print(result, *errors[:5], sep="\n", flush=True)
        record_reference(result)
        assert not application.lost_writes()
        return errors

    return measure


def check_releases(application, measure, deploys):
    is_control = isinstance(application.platform, OnCompose)
    times = min(deploys, CONTROL_DEPLOYS) if is_control else deploys
    errors = measure(application, "Deploy", application.update, times)
    errors += measure(application, "Restart", application.restart)
    errors += measure(application, "Roll back", application.roll_back)
    # Compose stops a container first, so its failures show that the clients notice an outage.
    assert bool(errors) == is_control, errors


def test_sentinel_fails_over_three_times_in_a_row(deploy, measure):
    sentinel = deploy(Sentinel)
    sentinel.wait_for_primary()
    measure(sentinel, "Fail over", sentinel.fail_over, 3)
    check_releases(sentinel, measure, 1)
    if isinstance(sentinel.platform, OnCluster):
        before = sentinel.addresses()
        sentinel.update_servers()
        assert sentinel.addresses() == before
        assert not sentinel.lost_writes()


def test_django_is_released_without_a_failed_request_except_by_compose(deploy, measure):
    django = deploy(Django)
    django.write()
    assert "margin" in django.request("GET", "/static/site.css")[1]
    assert "[X] 0001_initial" in django.type_in("run --rm -T web ./manage.py showmigrations shop")
    assert "(1 row)" in django.type_in("run --rm -T psql --command 'TABLE shop_item'")
    django.type_in("run --rm -T nightly")
    check_releases(django, measure, DEPLOYS)


def test_wordpress_is_released_without_a_failed_request_except_by_compose(deploy, measure):
    check_releases(deploy(WordPress), measure, DEPLOYS)
