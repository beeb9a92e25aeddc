"""The web UI in Chromium, against an agent with ACLs."""

import re

import pytest
from playwright.sync_api import Page, expect

from nomadpy.demo.client import until
from tests.support.oidc_provider import CLIENT, SECRET, Provider
from tests.support.real_cluster import SECOND, group, job, shell
from tests.support.ui.accessibility import check_appearance, serious_problems
from tests.support.ui.ui_pages import PAGES
from tests.support.ui.ui_stage import HARMLESS, Stage

pytestmark = pytest.mark.real_time

JOB_FILE = """job "typed" {
  group "one" {
    update {
      health_check     = "task_states"
      min_healthy_time = "100ms"
    }
    task "main" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args    = ["1000"]
      }
      resources {
        cpu    = 20
        memory = 32
      }
    }
  }
}
"""


@pytest.mark.rotating(8)
@pytest.mark.parametrize("path", PAGES)
def test_a_page_opens_by_its_address_is_accessible_and_fits_on_a_phone(
    stage: Stage, reader: Page, path: str
) -> None:
    reader.goto(stage.at(path))
    reader.locator("h1").wait_for()
    check_appearance(reader, re.sub(r"\W+", "-", f"page{path}"))


def test_a_new_job_shows_without_a_reload(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/jobs"))
    page.get_by_role("link", name=HARMLESS, exact=True).wait_for()
    stage.api.put("/v1/jobs", {"Job": job("late", group(shell("sleep 1000")))})
    page.get_by_role("link", name="late", exact=True).wait_for()
    stage.api.delete("/v1/job/late", purge="true")
    page.get_by_role("link", name="late", exact=True).wait_for(state="detached")


def test_a_crashing_job_shows_its_cause_on_every_page(stage: Stage, page: Page) -> None:
    restart = {"Attempts": 1, "Delay": 3600 * 10**9, "Interval": 7200 * 10**9}
    stage.api.put("/v1/jobs", {"Job": job("crash", group(shell("exit 3"), RestartPolicy=restart))})
    for path in ("/", "/jobs", "/jobs/crash@default"):
        page.goto(stage.at(path))
        page.get_by_text('"main" exited with code 3').first.wait_for()
        page.get_by_text("failing").first.wait_for()
    stage.api.delete("/v1/job/crash", purge="true")


def test_keyboard_focus_follows_links(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/jobs"))
    link = page.get_by_role("link", name=HARMLESS, exact=True)
    link.wait_for()
    page.keyboard.press("Tab")
    expect(page.get_by_role("link", name="Skip to content")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("main")).to_be_focused()
    link.focus()
    page.keyboard.press("Enter")
    page.get_by_role("heading", name=HARMLESS).wait_for()
    expect(page.get_by_role("main")).to_be_focused()
    page.get_by_role("button", name="Stop").press("Enter")
    page.get_by_role("dialog").wait_for()
    page.keyboard.press("Escape")
    expect(page.get_by_role("button", name="Stop")).to_be_focused()


def test_user_input_is_rendered_as_text(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/jobs/{job}"))
    # Name, description and meta; an image or a window that it opens would fail the fixture.
    # The check has this name too, and appears in the job's health once it has failed.
    expect(page.get_by_text(HARMLESS).filter(has_not_text="health check")).to_have_count(3)
    expect(page.get_by_role("link", name="wiki")).to_have_attribute("href", "http://a")
    assert page.locator("main img, [href^=javascript]").count() == 0
    assert page.get_by_text("run me").count() == 0


def test_sign_in_with_a_token_or_one_time_link(stage: Stage, anonymous_page: Page) -> None:
    anonymous_page.goto(stage.at("/jobs"))
    anonymous_page.get_by_role("main").get_by_role("link", name="Sign in", exact=True).click()
    anonymous_page.get_by_label("Secret ID").fill("no token")
    anonymous_page.get_by_role("button", name="Sign in").click()
    anonymous_page.get_by_role("alert").wait_for()
    anonymous_page.get_by_label("Secret ID").fill(stage.api.token)
    anonymous_page.get_by_role("button", name="Sign in").click()
    expect(anonymous_page).to_have_url(stage.at("/"))
    anonymous_page.get_by_role("link", name="Signed in").click()
    anonymous_page.get_by_role("button", name="Sign out").click()
    ticket = stage.api.put("/v1/acl/token/onetime")["OneTimeToken"]["OneTimeSecretID"]
    anonymous_page.goto(stage.at(f"/jobs/{{job}}?ott={ticket}"))
    anonymous_page.get_by_role("heading", name=HARMLESS).wait_for()
    assert ticket not in anonymous_page.url


def test_a_job_is_planned_run_scaled_changed_and_reverted(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/jobs/run"))
    editor = page.get_by_label("Job file")
    editor.fill(JOB_FILE.replace("driver", "drover"))
    page.get_by_role("button", name="Plan").click()
    expect(page.get_by_role("alert")).to_contain_text("drover")
    editor.fill(JOB_FILE)
    page.get_by_role("button", name="Plan").click()
    expect(page.get_by_role("region", name="Plan")).to_contain_text("1 to place")
    page.get_by_role("button", name="Run job").click()
    running_ones = page.get_by_role("row", name=re.compile(r"typed\.one\[\d\] running"))
    expect(running_ones).to_have_count(1)
    page.get_by_role("heading", name="Healthy: 1 of 1 running").wait_for()

    page.get_by_role("button", name="Scale up one").click()
    expect(running_ones).to_have_count(2)

    page.get_by_role("link", name="Definition").click()
    page.get_by_role("button", name="Edit").click()
    editor.fill(JOB_FILE.replace("1000", "2000"))
    page.get_by_role("button", name="Plan").click()
    expect(page.get_by_role("region", name="Plan")).to_contain_text('"1000" → "2000"')
    expect(page.locator("[data-kind=added]")).to_contain_text(['args    = ["2000"]'])
    page.get_by_role("button", name="Run job").click()
    expect(page).to_have_url(stage.at("/jobs/typed@default"))
    page.get_by_role("link", name="Releases").click()
    folded = page.get_by_text("Scaled, stopped or redeployed 1 time")
    folded.wait_for()
    versions = page.get_by_role("heading", name="Version")
    expect(versions).to_have_text(["Version 2 (current release)", "Version 0"])
    folded.click()
    expect(versions.last).to_have_text("Version 1")
    page.get_by_role("button", name="Revert to version 0").click()
    page.get_by_role("dialog").get_by_role("button", name="Revert").click()
    page.get_by_role("heading", name="Version 3").wait_for()

    page.get_by_role("button", name="Stop").click()
    page.get_by_role("dialog").get_by_role("button", name="Stop").click()
    page.get_by_role("button", name="Purge").wait_for()


def test_task_logs_and_exec_work(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/allocations/{alloc}/logs"))
    log = page.get_by_label("stdout of main")
    expect(log).to_contain_text(f"{HARMLESS}\nlater")
    page.get_by_role("link", name="Files").click()
    for name in ("alloc/", "logs/", "main.stdout.0"):
        page.get_by_role("button", name=name).click()
    expect(page.get_by_label("main.stdout.0")).to_contain_text(HARMLESS)
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    assert download.value.suggested_filename == "main.stdout.0"
    page.go_back()
    page.get_by_role("button", name="main.stderr.0").wait_for()
    page.get_by_role("link", name="Terminal").click()
    page.get_by_role("button", name="Open in main").click()
    # Typing begins before the connection is open.
    page.keyboard.type("echo $((6*7))$NOMAD_JOB_ID\n")
    expect(page.locator(".xterm")).to_contain_text("42web")
    page.keyboard.insert_text("exit 3")
    page.keyboard.press("Enter")
    page.get_by_text("The command exited with code 3").wait_for()
    page.get_by_role("button", name="Reconnect").click()
    page.get_by_role("button", name="End session").click()
    page.get_by_label("Command").fill('sh -c "echo hello  world"')
    page.get_by_role("button", name="Open in main").click()
    expect(page.locator(".xterm")).to_contain_text("hello world")


def test_sign_in_with_an_identity_provider(stage: Stage, anonymous_page: Page) -> None:
    provider = Provider()
    provider.users = {"alice": {"groups": []}}
    site = stage.address.replace("127.0.0.1", "localhost")
    with provider.serving():
        method = {
            "Name": "sso",
            "Type": "OIDC",
            "TokenLocality": "local",
            "MaxTokenTTL": "1h",
            "Config": {
                "OIDCDiscoveryURL": provider.issuer,
                "OIDCClientID": CLIENT,
                "OIDCClientSecret": SECRET,
                "OIDCEnablePKCE": True,
                "BoundAudiences": [CLIENT],
                "AllowedRedirectURIs": [f"{site}/ui/settings/tokens"],
            },
        }
        stage.api.put("/v1/acl/auth-method", method)
        rule = {"AuthMethod": "sso", "BindType": "management"}
        stage.api.put("/v1/acl/binding-rule", rule)
        anonymous_page.goto(f"{site}/ui/settings/tokens")
        anonymous_page.get_by_role("button", name="Sign in with sso").click()
        anonymous_page.locator("input[name=user]").fill("alice")
        anonymous_page.keyboard.press("Enter")
        anonymous_page.get_by_role("link", name="Signed in").wait_for()
        expect(anonymous_page).to_have_url(f"{site}/ui/")


def test_a_failed_deployment_is_diagnosed_and_rolled_back(stage, page):
    def submit(script, min_healthy_ns=SECOND // 10):
        update = {"Canary": 1, "MinHealthyTime": min_healthy_ns, "HealthCheck": "task_states"}
        no_restart = {"Attempts": 0, "Mode": "fail"}
        crash_once = group(
            shell(script),
            RestartPolicy=no_restart,
            ReschedulePolicy={"Attempts": 0, "Unlimited": False},
            Update=update,
        )
        stage.api.put("/v1/jobs", {"Job": job("shop", crash_once)})

    submit("sleep 1000")
    until(lambda: stage.api.get("/v1/job/shop")["Stable"], seconds=60, what="a stable version")
    page.goto(stage.at("/"))
    # A canary that is slow to crash must not count as healthy first.
    submit(f"echo 'no database {HARMLESS}' >&2; exit 7", 120 * SECOND)
    problem = page.get_by_role("listitem").filter(has_text="exited with code 7")
    problem.get_by_role("link", name="shop", exact=True).click()

    expect(page.get_by_label("Last error output")).to_have_text(f"no database {HARMLESS}")
    page.get_by_role("heading", name="Deployment of version 1").wait_for()
    expect(page.get_by_role("region", name="Old: version 0")).to_contain_text("healthy")
    expect(page.get_by_role("region", name="New: version 1")).to_contain_text(
        re.compile("canary.*failed")
    )
    expect(page.locator(".loading")).to_have_count(0)
    assert serious_problems(page) == []

    page.get_by_role("link", name="View logs").click()
    expect(page.get_by_label("Job logs")).to_contain_text(f"no database {HARMLESS}")
    page.go_back()
    page.get_by_role("button", name="Roll back to version 0").click()
    page.get_by_role("heading", name="Healthy: 1 of 1 running").wait_for()
    assert stage.api.get("/v1/job/shop")["Version"] == 2
    stage.api.delete("/v1/job/shop", purge="true")


def test_the_logs_of_all_allocations_are_merged_and_searched(stage, page):
    page.goto(stage.at("/jobs/{job}/logs?period=1h"))
    lines = page.get_by_label("Job logs").get_by_role("listitem")
    expect(lines).to_have_count(4)
    page.get_by_label("Search logs").fill("ALERT(1)")
    expect(lines).to_have_text([re.compile(re.escape(HARMLESS))] * 2)
    page.reload()
    expect(lines).to_have_count(2)
    assert page.locator("main img").count() == 0


def test_job_filters_and_sorting_survive_a_reload(stage, page):
    stage.api.put("/v1/jobs", {"Job": job("idle", group(shell("true"), count=0))})
    page.goto(stage.at("/jobs"))
    page.get_by_role("link", name="idle").wait_for()
    page.get_by_role("button", name="Unhealthy").click()
    page.get_by_role("columnheader").get_by_role("button", name="Health").click()
    page.reload()
    expect(page.get_by_role("columnheader", name="Health")).to_have_attribute(
        "aria-sort", "ascending"
    )
    expect(page.get_by_role("link", name="behind")).to_be_visible()
    expect(page.get_by_role("link", name="idle")).to_have_count(0)


def test_the_editor_completes_fields_marks_errors_and_has_a_form_for_variables(stage, page):
    page.goto(stage.at("/jobs/run"))
    editor = page.get_by_label("Job file")
    editor.fill(JOB_FILE.replace("driver", "drover"))
    expect(page.locator(".cm-lintRange-error").first).to_contain_text("drover")

    editor.fill('variable "wait" {}\n' + JOB_FILE.replace('"1000"', "var.wait"))
    editor.get_by_text("memory =").click()
    page.keyboard.press("End")
    page.keyboard.type("\nmemory_m")
    page.get_by_role("option", name="memory_max").click()
    page.keyboard.type("64")
    page.get_by_label("wait (required)").fill('${x} "quoted"')
    with page.expect_request("**/plan*") as sent:
        page.get_by_role("button", name="Plan").click()
    (task,) = sent.value.post_data_json["Job"]["TaskGroups"][0]["Tasks"]
    assert (task["Config"]["args"], task["Resources"]["MemoryMaxMB"]) == (['${x} "quoted"'], 64)


@pytest.mark.parametrize("path", ["/", "/jobs", "/services", "/variables", "/clients", "/waste"])
def test_a_list_that_is_hidden_from_a_visitor_does_not_look_empty(stage, anonymous_page, path):
    anonymous_page.goto(stage.at(path))
    anonymous_page.get_by_role("heading", name="Sign in to view this").first.wait_for()
    assert anonymous_page.get_by_role("heading", name=re.compile("^No ")).count() == 0


def test_another_region_that_is_unreachable_does_not_look_empty(stage, page):
    page.route("**/v1/regions", lambda route: route.fulfill(json=["global", "mars"]))
    page.goto(stage.at("/jobs"))
    page.get_by_role("link", name="behind").wait_for()
    page.get_by_role("combobox", name="Region").select_option("mars")
    expect(page.get_by_role("alert")).to_contain_text("region")
    page.get_by_role("combobox", name="Region").select_option("global")
    page.get_by_role("link", name="behind").wait_for()


def test_sidebar_links_have_no_route_patterns_and_control_characters_are_escaped(stage, page):
    stage.api.put("/v1/jobs", {"Job": job("bell", group(shell("true"), count=0), Name="a\x07b")})
    page.goto(stage.at("/jobs"))
    page.get_by_role("link", name="a\\x07b").wait_for()
    links = page.get_by_role("navigation", name="Pages").get_by_role("link")
    addresses = [link.get_attribute("href") for link in links.all()]
    assert "/ui/servers" in addresses
    assert [address for address in addresses if ":" in address] == []
    stage.api.delete("/v1/job/bell", purge="true")


@pytest.mark.parametrize("path", ["/", "/jobs", "/jobs/{job}"])
def test_the_first_load_is_under_100_kb(stage, page, path):
    page.goto(stage.at(path))
    page.locator(".status, .problem").first.wait_for()
    assert page.locator(".problem").all_inner_texts() == []
    sizes = page.evaluate(
        "performance.getEntries().filter(one => one.name.includes('/ui/')).map(one => one.encodedBodySize)"
    )
    assert 20_000 < sum(sizes) < 100_000


def test_a_job_shows_the_description_and_links_of_its_ui_block(stage: Stage, page: Page) -> None:
    ui = {
        "Description": "Sells socks",
        "Links": [{"Label": "Runbook", "URL": "http://localhost/a"}],
    }
    stage.api.put(
        "/v1/jobs", {"Job": job("described", group(shell("true"))) | {"UI": ui, "Stop": True}}
    )
    page.goto(stage.at("/jobs/described@default"))
    page.get_by_text("Sells socks").wait_for()
    expect(page.get_by_role("link", name="Runbook")).to_have_attribute("href", "http://localhost/a")
    page.goto(stage.at("/jobs"))
    stage.api.delete("/v1/job/described", purge="true")


@pytest.mark.parametrize("path", ["/jobs/run", "/jobs/{job}/definition"])
def test_typing_replaces_a_selection_that_the_browser_reports_late(stage, page, path):
    # On a busy machine, the editor's timers run before this event is delivered.
    page.add_init_script("addEventListener('selectionchange', e => e.stopPropagation(), true)")
    page.goto(stage.at(path))
    if path.endswith("definition"):
        page.get_by_role("button", name="Edit").click()
    editor = page.get_by_label("Job file (HCL or JSON)")
    editor.select_text()
    page.locator(".cm-focused").wait_for()
    page.keyboard.insert_text("# replaced")
    expect(editor).to_contain_text("# replaced")
    assert editor.inner_text() == "# replaced"


def test_an_edit_survives_a_new_version_of_the_job(stage, page):
    idle = job("edited", group(shell("true"), count=0))
    stage.api.put("/v1/jobs", {"Job": idle})
    page.goto(stage.at("/jobs/edited@default/definition"))
    page.get_by_role("button", name="Edit").click()
    editor = page.get_by_label("Job file (HCL or JSON)")
    editor.fill("# my draft")
    with page.expect_response("**/submission?*version=1*"):
        stage.api.put("/v1/jobs", {"Job": idle | {"Priority": 60}})
    assert editor.inner_text() == "# my draft"
    page.get_by_text("The job changed from version 0 to 1").wait_for()


def test_a_read_that_the_network_dropped_is_retried(stage, page):
    page.route("**/v1/usage/waste*", lambda route: route.abort(), times=1)
    with page.expect_event("requestfailed", lambda request: "/waste?" in request.url):
        page.goto(stage.at("/waste"))
    page.get_by_role("heading", name="By job").wait_for()


def test_scaling_to_zero_is_confirmed_and_a_count_can_be_typed(stage, page):
    stage.api.put("/v1/jobs", {"Job": job("single", group(shell("sleep 1000")))})
    page.goto(stage.at("/jobs/single@default"))
    page.get_by_role("button", name="Scale down group").click()
    page.get_by_role("dialog", name="Scale group to 0?").wait_for()
    assert stage.api.get("/v1/job/single")["Version"] == 0
    page.get_by_role("button", name="Stop all").click()
    page.get_by_role("heading", name="Stopped", exact=True).wait_for()
    page.get_by_role("button", name="Set count").click()
    count = page.get_by_role("spinbutton", name="Count")
    count.fill("1.5")
    count.press("Enter")
    assert count.evaluate("field => field.validity.stepMismatch")
    count.fill("2")
    count.press("Enter")
    page.get_by_text("Scaled group to 2").wait_for()
    assert stage.api.get("/v1/job/single")["TaskGroups"][0]["Count"] == 2
    stage.api.delete("/v1/job/single")


def test_links_from_nomads_sidebar_open_the_matching_page(stage, reader):
    for path, title in (("/storage", "Host volumes"), ("/administration/namespaces", "Namespaces")):
        reader.goto(stage.at(path))
        expect(reader.locator("h1")).to_have_text(title)
