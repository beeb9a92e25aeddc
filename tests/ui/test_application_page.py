"""Someone who knows only Compose runs an application from its page, with real Docker, a registry and backups."""

import json
import time

import pytest
import yaml
from playwright.sync_api import expect, sync_playwright

from tests.support.compose_site import App, compose_site, service
from tests.support.registry import running_registry
from tests.support.s3_servers import s3_server
from tests.support.ui.accessibility import check_appearance
from tests.support.ui.chromium import launch
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
LAN_ADDRESS = "10.88.0.1"
SLOW_MS = 240_000


def click(within, name):
    within.get_by_role("button", name=name, exact=True).first.click()


def confirm(page, name):
    click(page.get_by_role("dialog"), name)
    expect(page.get_by_role("dialog")).to_be_hidden(timeout=SLOW_MS)


def tab(page, name):
    page.get_by_label("Page sections").get_by_role("link", name=name).click()


def test_everyday_work_needs_only_the_page(tmp_path):
    with (
        compose_site(f"--insecure-registry={LAN_ADDRESS}/32") as site,
        running_registry(LAN_ADDRESS) as registry,
        s3_server(host=LAN_ADDRESS) as s3,
        sync_playwright() as driver,
    ):
        app, image = App(site, tmp_path / "shop"), f"{registry.host}/app:1"
        page = launch(driver).new_page(ignore_https_errors=True)
        page.set_default_timeout(90_000)
        token = json.dumps(site.environment["NOMAD_TOKEN"])
        page.add_init_script(f"sessionStorage.setItem('nomadpy.token', {token})")
        registry.publish("app:1", 1)
        command = "sh -c 'echo started with $$KEY; sleep 3600'"
        services = {
            "web": service(image=image, command=command, environment={"KEY": "${KEY}"}),
            "db": service("data:/data", image=image),
            "alembic": {"image": image, "command": "true", "network_mode": "none"},
        }

        def compose():
            return yaml.safe_dump({"name": "shop", "services": services, "volumes": {"data": {}}})

        def await_web(script, expected):
            def is_settled():
                health = site.api.get("/v1/job/shop-web/health")
                return health["State"] == "healthy" and health["Running"] == health["Desired"]

            wait(lambda: is_settled() and app.sh("web", script) == expected, seconds=180)

        def row(name):
            return page.get_by_role("row").filter(
                has=page.get_by_role("link", name=name, exact=True)
            )

        page.goto(f"{site.environment['NOMAD_ADDR']}/ui/jobs/run")
        page.get_by_label("Job file (HCL or JSON)").fill(compose())
        page.get_by_label(".env").fill("KEY=first")
        check_appearance(page, "application-new")
        click(page, "Review and deploy")
        expect(page.get_by_label("Plan")).to_contain_text("+ web: create", timeout=SLOW_MS)
        assert not site.api.get("/v1/jobs")
        confirm(page, "Deploy")
        await_web("echo $KEY", "first")

        click(row("web"), "Restart")
        confirm(page, "Restart")
        tab(page, "Logs")
        click(page, "web")
        expect(page.get_by_text("started with first")).to_have_count(2)
        check_appearance(page, "application-logs")

        tab(page, "Shell")
        click(page, "Open in db")
        page.keyboard.type("echo order > /data/orders; echo $((6*7))\n")
        expect(page.locator(".shell")).to_contain_text("42")
        click(page, "Download a file")
        page.get_by_label("Path in the container").fill("/data/orders")
        with page.expect_download() as download:
            confirm(page, "Download")
        assert download.value.path().read_text() == "order\n"
        check_appearance(page, "application-shell")

        tab(page, "Overview")
        click(page, "Scale web")
        page.get_by_label("Instances").fill("2")
        confirm(page, "Scale")
        await_web("echo $KEY", "first")
        click(page, "Scale db")
        page.get_by_label("Instances").fill("2")
        click(page.get_by_role("dialog"), "Scale")
        expect(page.get_by_role("alert")).to_contain_text("volume", timeout=SLOW_MS)
        check_appearance(page, "application-scale-volume")
        click(page, "Cancel")
        assert site.api.get("/v1/job/shop-db")["TaskGroups"][0]["Count"] == 1

        owned = site.api.get("/v1/vars", prefix="nomad/jobs/shop-web/web/")[0]["Path"]
        page.goto(f"{site.environment['NOMAD_ADDR']}/ui/variables/var/{owned}")
        page.locator(".notice a[href$='/settings']").click()
        click(page, "Change KEY")
        page.get_by_label("New value").fill("second")
        confirm(page, "Save")
        expect(page.get_by_role("row", name="KEY")).to_contain_text("not deployed yet")
        check_appearance(page, "application-settings")
        click(page, "Deploy changes")
        confirm(page, "Deploy")
        await_web("echo $KEY", "second")
        assert len(app.allocations("web")) == 2

        registry.publish("app:1", 2)
        tab(page, "Settings")
        click(page, "Check for updates")
        expect(page.get_by_label("Plan")).to_contain_text("NEW IMAGE ON EXISTING DATA")
        check_appearance(page, "application-update")
        confirm(page, "Deploy")
        await_web("cat /version", "2")
        click(page, "Roll back shop to release 2")
        confirm(page, "Roll back")
        await_web("cat /version", "1")

        tab(page, "Settings")
        click(page, "Edit")
        expect(page.get_by_label("compose.yaml")).to_have_value(compose())
        services["dump"] = service("data:/data", image=image, command="cp /data/orders /data/dump")
        services["dump"]["x-nomadpy-schedule"] = "@yearly"
        page.get_by_label("compose.yaml").fill(compose())
        click(page, "Review and deploy")
        confirm(page, "Deploy")
        click(row("dump"), "Run now")
        expect(row("dump")).to_contain_text("Last run succeeded", timeout=SLOW_MS)
        expect(row("dump")).to_contain_text("Next run")

        expect(row("shop-data")).to_contain_text("none")
        expect(page.get_by_role("button", name="Restore data")).to_have_count(0)
        bucket = f"s3://{s3.new_bucket()}/prod"
        app.cli("backup", "enable", "-recovery-file=recovery.json", bucket, **s3.environment)
        moment = time.strftime("%Y-%m-%dT%H:%M:%S").removesuffix(":00")
        app.sh("db", "rm /data/dump")
        click(page, "Restore data")
        page.get_by_label("Time to restore to").fill(moment)
        click(page, "Review")
        confirm(page, "Restore")
        expect(page.get_by_text("To undo this, restore to")).to_be_visible()
        assert app.sh("db", "cat /data/dump") == "order"
        check_appearance(page, "application-restored")
        app.cli("down", "-name=shop")
