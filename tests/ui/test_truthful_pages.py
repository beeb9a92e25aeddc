"""Pages and dialogs show what is true, and what their actions will really do."""

import json
import re

import pytest
from playwright.sync_api import expect

from nomadpy.demo.client import ApiClient
from tests.support.real_cluster import SECOND, group, job, shell
from tests.support.run_jobs import script_job
from tests.support.ui.accessibility import check_appearance
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

WAIT_FOR_FILE = "until [ -e {} ]; do sleep 0.1; done; exit 3"


def click(within, name):
    within.get_by_role("button", name=name, exact=True).click()


def test_a_dialog_keeps_its_action_when_the_run_fails_behind_it(stage, page, tmp_path):
    stage.api.put("/v1/jobs", {"Job": script_job("convert")})
    page.goto(stage.at("/jobs/convert@default"))
    click(page, "Dispatch")
    page.get_by_label("Payload").fill("x" * 200_000)
    click(page.get_by_role("dialog"), "Dispatch")
    expect(page.get_by_role("alert")).to_contain_text(re.compile("payload", re.IGNORECASE))
    page.get_by_label("Payload").fill(WAIT_FOR_FILE.format(tmp_path / "end"))
    click(page.get_by_role("dialog"), "Dispatch")
    click(page, "Cancel run")
    (tmp_path / "end").touch()
    page.locator(".head button", has_text="Retry").wait_for()
    click(page, "Stop the run")
    expect(page.get_by_role("alert")).to_contain_text("already finished")
    (run,) = stage.api.get("/v1/job/convert/runs")
    click(page, "Cancel")

    page.get_by_role("link", name="Jobs", exact=True).click()
    page.keyboard.press("Control+k")
    page.get_by_role("combobox", name="Search for").fill(run["ID"][:8])
    page.get_by_role("option", name="run of job convert").click()
    expect(page).to_have_url(stage.at(f"/runs/{run['ID']}"))


def test_a_save_that_was_sent_cannot_be_canceled(stage, page):
    held = []
    page.route("**/v1/namespace/slow?*", held.append)
    page.goto(stage.at("/namespaces"))
    click(page, "New namespace")
    page.get_by_label("Name", exact=True).fill("slow")
    click(page, "Save")
    expect(page.get_by_role("button", name="Cancel")).to_be_disabled()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_be_visible()
    held[0].continue_()
    page.get_by_text("Saved slow").wait_for()


def test_a_role_follows_the_api_and_is_saved_after_a_policy_is_deleted(stage, page):
    api = stage.api
    for name in ("kept", "removed", "deleted"):
        api.put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": 'node { policy = "read" }'})
    page.goto(stage.at("/administration/tokens"))
    click(page, "New token")
    page.get_by_label("Permissions").select_option("client")
    page.get_by_label("kept").wait_for()
    click(page, "Cancel")
    page.get_by_role("link", name="Roles").click()
    page.get_by_text("No roles").wait_for()
    links = [{"Name": name} for name in ("kept", "deleted", "removed")]
    role = api.put("/v1/acl/role", {"Name": "staff", "Policies": links})
    page.get_by_role("row", name="staff").wait_for()
    api.put(f"/v1/acl/role/{role['ID']}", role | {"Policies": links[:2]})
    api.delete("/v1/acl/policy/deleted")
    click(page, "Edit staff")
    page.get_by_label("Description").fill("Everyone")
    click(page, "Save")
    page.get_by_text("Saved staff").wait_for()
    assert api.get(f"/v1/acl/role/{role['ID']}")["Policies"] == [{"Name": "kept"}]


def test_a_variable_that_is_deleted_during_an_edit_can_be_created_again(stage, page):
    stage.api.put("/v1/var/brief", {"Items": {"a": "1", "b": "2"}})
    page.goto(stage.at("/variables/var/brief@default"))
    click(page, "Edit")
    page.get_by_label("Value of a").fill("3")
    stage.api.delete("/v1/var/brief")
    click(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("someone deleted it")
    assert stage.api.send("GET", "/v1/var/brief").status == 404
    click(page, "Save")
    page.get_by_text("Saved brief").wait_for()
    assert stage.api.get("/v1/var/brief")["Items"] == {"a": "3", "b": "2"}


def test_a_deleted_namespace_is_deselected_and_a_revoked_token_is_noticed(stage, anonymous_page):
    page = anonymous_page
    token = stage.api.put("/v1/acl/token", {"Type": "management"})
    stored = {"nomadpy.token": token["SecretID"], "nomadpy.namespace": "gone"}
    page.add_init_script(f"Object.assign(sessionStorage, {json.dumps(stored)})")
    page.goto(stage.at("/jobs"))
    page.get_by_role("link", name="behind").wait_for()
    page.get_by_role("link", name="Namespaces").click()
    page.get_by_role("link", name="Signed in").wait_for()
    stage.api.delete(f"/v1/acl/token/{token['AccessorID']}")
    page.get_by_text("Your token is no longer valid").wait_for(timeout=60_000)


def test_a_drain_names_the_jobs_that_it_would_take_down(stage, page):
    page.goto(stage.at("/clients/{node}"))
    click(page, "Drain")
    expect(page.get_by_role("dialog")).to_contain_text(
        "No other node can take 2 allocations of job web"
    )
    expect(page.get_by_role("dialog")).not_to_contain_text("Could not check")
    check_appearance(page, "drain")


def test_a_waiting_canary_can_be_rolled_back_but_not_scaled(stage, page):
    update = {"Canary": 1, "MinHealthyTime": SECOND // 10, "HealthCheck": "task_states"}
    stage.api.put("/v1/jobs", {"Job": job("cage", group(shell("sleep 600"), Update=update))})
    wait(lambda: stage.api.get("/v1/job/cage")["Stable"])
    stage.api.put("/v1/jobs", {"Job": job("cage", group(shell("sleep 601"), Update=update))})
    page.goto(stage.at("/jobs/cage@default"))
    expect(page.get_by_role("button", name="Promote")).to_be_enabled()
    expect(page.get_by_role("button", name="Scale up group")).to_be_disabled()
    click(page, "Roll back to version 0")
    wait(lambda: stage.api.get("/v1/job/cage")["Version"] == 2)
    stage.api.delete("/v1/job/cage", purge="true")


def test_a_job_that_reads_a_local_file_can_be_edited(stage, page, tmp_path):
    (tmp_path / "note").write_text("from a file")
    task = 'task "t" {\ndriver = "raw_exec"\nconfig { command = "/bin/true" }\n}'
    source = (
        f'job "reader" {{\nmeta {{ note = file("note") }}\ngroup "g" {{\ncount = 0\n{task}\n}}\n}}'
    )
    (tmp_path / "reader.hcl").write_text(source)
    stage.cli("job", "run", "-detach", "reader.hcl", cwd=tmp_path)
    page.goto(stage.at("/jobs/reader@default/definition"))
    click(page, "Edit")
    click(page, "Plan")
    expect(page.get_by_role("region", name="Plan")).to_contain_text("Planned changes")


def test_a_log_search_does_not_follow_to_the_job_list(stage, page):
    page.clock.install()
    page.goto(stage.at("/jobs/{job}/logs"))
    page.get_by_label("Search logs").wait_for()
    page.clock.pause_at(page.evaluate("Date.now()") / 1000 + 5)
    page.get_by_label("Search logs").fill("needle")
    page.locator(".above").dispatch_event("click")
    page.clock.run_for(2000)
    expect(page).to_have_url(re.compile(r"/ui/jobs$"))


def test_permissions_name_what_the_routes_allow_in_each_namespace(stage):
    rules = """
        namespace "team" {
          capabilities = ["read-job", "scale-job"]
          variables {
            path "app/*" { capabilities = ["write"] }
          }
        }
        node_pool "dev-*" { policy = "write" }
    """
    stage.api.put("/v1/acl/policy/narrow", {"Name": "narrow", "Rules": rules})
    token = stage.api.put("/v1/acl/token", {"Type": "client", "Policies": ["narrow"]})
    api = ApiClient(stage.api.address, token=token["SecretID"])
    assert api.get("/ui/api/permissions") == {
        "Unrestricted": False,
        "Cluster": ["node_pool:write"],
        "Namespaces": {"team": ["scale-job", "variables:write"]},
    }
    for path in ("app/key", "other/key"):
        granted = api.get("/ui/api/permissions", namespace="team", name=path)["Namespaces"]["team"]
        written = api.send("PUT", f"/v1/var/{path}?namespace=team", {"Items": {"a": "1"}})
        assert ("variables:write" in granted) == (written.status == 200) == (path == "app/key")
    assert stage.api.get("/ui/api/permissions")["Unrestricted"]
    assert ApiClient(stage.api.address).get("/ui/api/permissions")["Namespaces"] == {}


def test_tokens_and_silences_support_check_and_set(stage):
    api = stage.api
    token = api.put("/v1/acl/token", {"Type": "management", "Name": "first"})
    path = f"/v1/acl/token/{token['AccessorID']}?cas={token['ModifyIndex']}"
    assert api.send("PUT", path, token | {"Name": "second"}).status == 200
    assert api.send("PUT", path, token | {"Name": "third"}).status == 409
    assert api.send("DELETE", path).status == 409

    silence = {"Subject": "job/web", "Duration": 3600 * SECOND}
    statuses = [
        api.send("PUT", f"/v1/alerts/silences{query}", silence).status
        for query in ("?cas=0", "?cas=0", "?cas=7", "")
    ]
    assert statuses == [200, 409, 400, 200]
