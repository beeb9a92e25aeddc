"""An application's PostgreSQL database in the browser: its locks, and a restore to the time before a mistake."""

import json
import re
import time

import pytest
from jepsen_style.fixtures.postgres import base_image_archive
from playwright.sync_api import expect

from tests.support.compose_site import App, compose_site, service
from tests.support.s3_servers import s3_server
from tests.support.ui.accessibility import check_appearance
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

LAN_ADDRESS = "10.88.0.1"
SLOW_MS = 900_000


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    archive = base_image_archive()  # Downloads must precede the private network.
    with compose_site() as site, s3_server("minio", host=LAN_ADDRESS) as s3:
        shop = App(site, tmp_path_factory.mktemp("projects") / "shop")
        shop.timeout_s = SLOW_MS / 1000
        shop.run("docker", "import", str(archive), "debian:trixie-slim")
        shop.cli("network", "enable", "-allow-unencrypted")
        wait(lambda: "cluster.backend" in shop.cli("node", "status", "-self", "-verbose"))
        shop.cli("postgres", "create", "-base-image", "debian:trixie-slim", "db")
        web = service()
        del web["network_mode"]
        shop.define({"web": web}, **{"x-nomadpy-postgres": {"name": "db", "services": ["web"]}})
        shop.cli("up")
        bucket = f"s3://{s3.new_bucket()}/prod"
        shop.cli("backup", "enable", "-recovery-file=recovery.json", bucket, **s3.environment)
        yield shop


@pytest.fixture
def page(app, browser):
    """The browser starts after the application, so that it runs on the same private network."""
    with browser.new_context(ignore_https_errors=True) as context:
        token = json.dumps(app.site.environment["NOMAD_TOKEN"])
        context.add_init_script(f"sessionStorage.setItem('nomadpy.token', {token})")
        context.set_default_timeout(SLOW_MS)
        yield context.new_page()


def psql(statement):
    return "postgres", "psql", "db", "-qAtc", statement


def test_a_query_that_waits_for_a_lock_is_shown_with_its_holder(app, page):
    app.cli(*psql("CREATE TABLE stock (n int)"))
    page.goto(f"{app.site.environment['NOMAD_ADDR']}/ui/databases/db@default")
    with app.started(*psql("BEGIN; LOCK stock; SELECT pg_sleep(600)")):
        wait(
            lambda: app.cli(*psql("SELECT 'held' FROM pg_locks WHERE relation = 'stock'::regclass"))
        )
        with app.started(*psql("SELECT count(*) FROM stock")):
            queries = page.get_by_role("region", name="Table of queries")
            waiter = queries.get_by_role("row", name="SELECT count")
            expect(waiter).to_contain_text("waiting for", timeout=SLOW_MS)
            holder_pid = re.search(r"waiting for (\d+)", waiter.inner_text())[1]
            holder = queries.get_by_role("row", name="LOCK stock")
            expect(holder.get_by_role("cell").first).to_have_text(holder_pid)
            check_appearance(page, "database-locks")
            app.cli(*psql(f"SELECT pg_terminate_backend({holder_pid})"))
    expect(queries).to_have_count(0, timeout=SLOW_MS)


def test_a_dropped_table_returns_with_a_restore(app, page):
    app.cli(*psql("CREATE TABLE orders AS SELECT 42 AS id"))
    # The field has whole seconds, so a later one must begin both before and after the chosen time.
    moment = int(time.time()) + 1
    wait(lambda: time.time() > moment + 1)
    app.cli(*psql("DROP TABLE orders"))

    page.goto(f"{app.site.environment['NOMAD_ADDR']}/ui/applications/shop@default")
    page.get_by_role("button", name="Restore data").click()
    dialog = page.get_by_role("dialog")
    field = dialog.get_by_label("Time to restore to")
    field.fill(time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(moment)).removesuffix(":00"))
    dialog.get_by_role("button", name="Review").click()
    expect(dialog.get_by_label("Plan")).to_contain_text("Restore database db", timeout=SLOW_MS)
    check_appearance(page, "database-restore")
    dialog.get_by_role("button", name="Restore", exact=True).click()
    page.get_by_text("The data of shop is restored").or_(dialog.get_by_role("alert")).wait_for()
    expect(page.get_by_text("To undo this, restore to")).to_be_visible()
    assert app.cli(*psql("TABLE orders")).strip() == "42"
