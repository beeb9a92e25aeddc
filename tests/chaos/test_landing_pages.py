"""A write that is redirected to an error page is not acknowledged, although that page has status 200."""

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server

from nomadpy.chaos.experiment.landing_pages import LandingPages
from nomadpy.chaos.experiment.probe import Target, ledger_request

pytestmark = pytest.mark.real_time

DIRECT = ("", "", "")
ORDERS = ("/orders/1", "/orders/2", "/orders/3")
SLUGS = ("/paste/happy-cat", "/paste/sad-dog", "/paste/x7")


@pytest.mark.parametrize(
    ("first", "later", "is_acknowledged"),
    [
        (DIRECT, "", True),
        (DIRECT, "/wp-admin/install.php", False),
        (DIRECT, "/write", False),
        (ORDERS, "/orders/40", True),
        (ORDERS, "", True),
        (ORDERS, "/orders/new", False),
        (ORDERS, "/orders/4?error=1", False),
        (SLUGS, "/paste/red-fox", True),
        (SLUGS, "/accounts/login", False),
    ],
)
async def test_a_write_must_end_on_the_kind_of_page_that_the_first_ones_did(
    first, later, is_acknowledged
):
    locations = iter([*first, later])

    async def handle(request):
        if request.method == "POST" and (location := next(locations)):
            raise web.HTTPFound(location)
        return web.Response()

    application = web.Application()
    application.router.add_route("*", "/{path:.*}", handle)
    pages = LandingPages()
    async with Server(application) as server:
        target = Target(url=f"{server.make_url('/write')}?$CHAOS_ID", method="POST", timeout_s=30)
        failures = [(await ledger_request(target, str(n), 100, pages=pages))[0] for n in range(4)]
    assert failures == ["", "", "", "" if is_acknowledged else "redirect to an unusual page"]
