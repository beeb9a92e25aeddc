"""Operator tasks in the web UI: nodes, services, events, variables, ACLs and backups."""

import json
import re

import pytest
from playwright.sync_api import Page, expect

from nomadpy.cli.main import main
from nomadpy.demo.client import ApiClient, until
from tests.support import real_cluster
from tests.support.real_cluster import group, job, shell
from tests.support.ui.ui_stage import SECRET, Stage, deploy_stack
from tests.support.waiting import wait
from tests.support.webhook_receiver import receiving

pytestmark = pytest.mark.real_time


def _confirm(page: Page, button: str) -> None:
    page.get_by_role("dialog").get_by_role("button", name=button).click()


def test_node_eligibility_is_toggled(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/clients"))
    page.get_by_role("main").get_by_role("link", name="stage").click()
    page.get_by_text("Allocated", exact=True).wait_for()
    page.get_by_role("columnheader", name="Outside load").wait_for()
    expect(page.get_by_role("row", name=re.compile("^Memory"))).not_to_contain_text("unknown")
    page.get_by_role("button", name="Make ineligible").click()
    _confirm(page, "Make ineligible")
    page.get_by_role("button", name="Make eligible").click()
    _confirm(page, "Make eligible")
    page.get_by_role("button", name="Make ineligible").wait_for()
    page.get_by_role("link", name="Agent log").click()
    log = page.get_by_label(re.compile("Agent log for"))
    log.wait_for()
    quick = job("quick", group(shell("true")), kind="batch")
    stage.api.put("/v1/jobs", {"Job": quick})
    expect(log).to_contain_text("task started")
    stage.api.delete("/v1/job/quick", purge="true")


def test_topology_highlights_allocations_by_name(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/topology"))
    page.get_by_placeholder("Highlight allocations").fill("WEB.")
    expect(page.get_by_text("2 highlighted")).to_be_visible()
    page.locator("canvas").hover(position={"x": 14, "y": 52})
    expect(page.locator(".pointed")).to_contain_text("web.group[")


def test_events_are_filtered_and_buffered_while_paused(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/events"))
    page.get_by_placeholder("Filter events").fill("JobRegistered calm")
    page.get_by_text("No matches").wait_for()
    page.get_by_role("button", name="Pause").click()
    baseline = job("calm", group(shell("true"), count=0))
    stage.api.put("/v1/jobs", {"Job": baseline})
    # It arrives before this one, which another tab of the same kind would show.
    expect(page.get_by_role("link", name="calm")).to_have_count(0)
    page.get_by_role("button", name="Resume").click()
    page.get_by_role("link", name="calm").first.wait_for()
    stage.api.delete("/v1/job/calm", purge="true")


def test_variable_is_masked_and_concurrent_edits_are_not_overwritten(
    stage: Stage, page: Page
) -> None:
    page.goto(stage.at("/variables"))
    page.get_by_role("link", name="app/").click()
    page.get_by_role("link", name="db", exact=True).click()
    page.get_by_text("password").wait_for()
    assert SECRET not in page.content()
    page.get_by_role("button", name="Show the value of password").click()
    page.get_by_text(SECRET).wait_for()
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value of note").fill("mine")
    stage.api.put("/v1/var/app/db", {"Items": {"password": SECRET, "note": "theirs"}})
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_contain_text("Not saved")
    expect(page.get_by_label("Value of note")).to_have_value("mine")
    page.get_by_role("button", name="Save").click()
    page.get_by_role("button", name="Edit").wait_for()
    assert stage.api.get("/v1/var/app/db")["Items"]["note"] == "mine"


def test_a_key_is_created_edited_without_overwriting_and_deleted(stage: Stage, page: Page) -> None:
    key, flags = "ui/../café", 2**64 - 1
    page.goto(stage.at("/kv"))
    page.get_by_role("link", name="New key").click()
    page.get_by_label("Key").fill(key)
    page.get_by_label("Value").fill(SECRET)
    page.get_by_role("button", name="Save").click()
    page.get_by_role("button", name="Show value").wait_for()
    assert SECRET not in page.content()
    page.get_by_role("button", name="Edit").click()
    expect(page.get_by_label("Value")).to_have_value(SECRET)
    theirs = {"Verb": "set", "Key": key, "Value": "dGhlaXJz", "Flags": flags}
    stage.api.put("/v1/kv/txn", [{"KV": theirs}])
    page.get_by_text(f"flags {flags}").wait_for()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_contain_text("Not saved")
    page.get_by_role("button", name="Cancel").click()
    page.get_by_role("button", name="Edit").click()
    expect(page.get_by_label("Value")).to_have_value("theirs")
    page.get_by_label("Value").fill("mine")
    page.get_by_role("button", name="Save").click()
    page.get_by_role("button", name="Show value").click()
    page.get_by_text("mine", exact=True).wait_for()
    (entry,) = stage.api.get("/v1/kv/entries", prefix="ui/")
    assert (entry["Key"], entry["Flags"]) == (key, flags)
    page.get_by_role("button", name="Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    page.get_by_text("No keys in this folder").wait_for()


def test_token_shows_its_secret_once_and_its_missing_permissions(
    stage: Stage, page: Page, anonymous_page: Page
) -> None:
    page.goto(stage.at("/administration/policies"))
    page.get_by_role("button", name="New policy").click()
    page.get_by_label("Name", exact=True).fill("looks")
    page.get_by_label("Rules").fill('namespace "default" { policy = "read" }')
    page.get_by_role("dialog").get_by_role("button", name="Save").click()
    page.get_by_role("button", name="Edit looks").wait_for()
    page.get_by_role("link", name="Tokens").click()
    page.get_by_role("button", name="New token").click()
    page.get_by_label("Name", exact=True).fill("ann")
    page.get_by_label("Permissions").select_option("client")
    _confirm(page, "Create token")
    expect(page.get_by_role("alert")).to_contain_text("Choose at least one policy or role")
    page.get_by_label("looks").check()
    page.get_by_label("Name", exact=True).press("Enter")
    secret = page.get_by_label("Secret ID").inner_text().strip()
    page.get_by_role("button", name="Done").click()
    page.get_by_role("button", name="Revoke ann").wait_for()
    assert secret not in page.content()

    script = f"sessionStorage.setItem('nomadpy.token', {json.dumps(secret)})"
    anonymous_page.context.add_init_script(script)
    for path, missing in (
        ("/clients", 'node { policy = "read" }'),
        ("/topology", 'node { policy = "read" }'),
        ("/quotas", 'quota { policy = "read" }'),
        ("/servers", 'operator { policy = "read" }'),
        ("/administration/tokens", "management permissions"),
        ("/variables/var/{variable}", "read for variable app/db"),
    ):
        anonymous_page.goto(stage.at(path))
        expect(anonymous_page.get_by_role("alert")).to_contain_text(f"This requires {missing}")
    anonymous_page.goto(stage.at("/events"))
    anonymous_page.get_by_text("Showing only job and service events").wait_for()

    page.get_by_role("button", name="Revoke ann").click()
    _confirm(page, "Revoke")
    expect(page.get_by_role("button", name="Revoke ann")).to_have_count(0)


def test_the_search_finds_and_opens_by_keyboard(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/quotas"))
    page.get_by_role("heading", name="Quotas").wait_for()
    page.keyboard.press("Control+k")
    page.get_by_role("combobox", name="Search for").fill("front")
    page.get_by_role("option", name="front service").wait_for()
    page.keyboard.press("Enter")
    page.get_by_role("heading", name="front").wait_for()
    page.keyboard.press("Control+k")
    for word, first in (
        ("secret", "Variables"),
        ("token", "Access"),
        ("backup", "Backups"),
        ("drain", "Drain a node"),
    ):
        page.get_by_role("combobox", name="Search for").fill(word)
        expect(page.get_by_role("listbox").get_by_role("option").first).to_contain_text(first)
    page.get_by_role("combobox", name="Search for").fill("topo")
    expect(page.get_by_role("listbox").get_by_role("option")).to_have_count(1)
    page.keyboard.press("Enter")
    expect(page).to_have_url(stage.at("/topology"))


def test_a_snapshot_is_saved(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/servers/snapshots"))
    with page.expect_download() as saved:
        page.get_by_role("button", name="Save a snapshot").click()
    assert saved.value.suggested_filename.endswith(".snap")
    assert saved.value.path().stat().st_size > 1000


def test_running_fault_is_shown_and_stopping_it_needs_permission(
    stage: Stage, page: Page, anonymous_page: Page
) -> None:
    api = stage.api
    api.put("/v1/acl/policy/looks", {"Name": "looks", "Rules": 'operator { policy = "read" }'})
    reader = api.put("/v1/acl/token", {"Type": "client", "Policies": ["looks"]})["SecretID"]
    api.put(
        "/v1/agent/fault", {"Fault": "memory-pressure", "Amount": "1MiB", "Duration": 90 * 10**9}
    )
    button = "Stop memory-pressure on stage"

    anonymous_page.add_init_script(f"sessionStorage.setItem('nomadpy.token', {json.dumps(reader)})")
    anonymous_page.goto(stage.at("/faults"))
    anonymous_page.get_by_role("cell", name="memory-pressure 1MiB").wait_for()
    expect(anonymous_page.get_by_role("button", name=button)).to_have_count(0)

    page.goto(stage.at("/"))
    page.get_by_role("link", name="1 active fault").click()
    page.get_by_role("cell", name="memory-pressure 1MiB").wait_for()
    page.get_by_role("button", name=button).click()
    page.get_by_text("No active faults").wait_for()
    assert api.get("/v1/agent/faults")["Faults"] == []


def test_alert_channels_and_silences_are_managed(stage: Stage, page: Page) -> None:
    page.goto(stage.at("/alerts"))
    with receiving() as receiver:
        page.get_by_role("button", name="New channel").click()
        page.get_by_role("dialog").get_by_label("Name", exact=True).fill("ops")
        page.get_by_role("dialog").get_by_label("URL").fill(f"http://{receiver.address}/")
        _confirm(page, "Save")
        page.get_by_role("button", name="Test ops").click()
        _confirm(page, "Send")
        page.get_by_text("ops accepted the test message").wait_for(timeout=60_000)
        assert "WARNING: test: channel/ops" in [sent.event["Title"] for sent in receiver.requests]
        page.get_by_role("button", name="Delete channel ops").click()
        _confirm(page, "Delete")
        page.get_by_text("Add a channel to be notified").wait_for()
    page.get_by_role("button", name="New silence").click()
    page.get_by_role("dialog").get_by_label("Subject").fill("host/db1")
    _confirm(page, "Silence")
    expect(page.get_by_role("alert")).to_contain_text('"host/db1" matches no current alert')
    _confirm(page, "Silence anyway")
    page.get_by_role("button", name="End the silence of host/db1").click()
    _confirm(page, "End")
    # A fault that another test injected keeps its own silence until the host has settled.
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(page.get_by_role("button", name="End the silence of host/db1")).to_have_count(0)
    assert "host/db1" not in [row["Subject"] for row in stage.api.get("/v1/alerts/silences")]


def test_a_policy_cannot_be_edited_before_its_rules_arrive(stage, page):
    rules, held = 'node { policy = "read" }', []
    stage.api.put("/v1/acl/policy/slow", {"Name": "slow", "Rules": rules})
    page.goto(stage.at("/administration/policies"))
    page.route("**/v1/acl/policy/slow", lambda route: held.append(route))
    page.get_by_role("button", name="Edit slow").click()
    save = page.get_by_role("button", name="Save")
    until(lambda: save.is_disabled() and held, seconds=30, what="the request")
    assert page.get_by_label("Rules").count() == 0
    held[0].continue_()
    expect(page.get_by_label("Rules")).to_have_value(rules)


def test_operations_have_only_the_callers_permissions(stage, tmp_path):
    def holder(role, namespace):
        policy = stage.api.put(f"/ui/api/role-policy/{role}", namespace=namespace)["Policy"]
        token = stage.api.put("/v1/acl/token", {"Type": "client", "Policies": [policy]})
        return ApiClient(stage.api.address, token=token["SecretID"])

    for color in ("blue", "green"):
        deploy_stack(stage, tmp_path, color, "-detach")
    rollback = "/ui/api/stack-rollback/paint?release=1"
    for stranger in (ApiClient(stage.api.address), holder("deployer", "team")):
        assert stranger.send("GET", "/ui/api/stack/paint").status == 403
        assert stranger.send("PUT", rollback).status == 403
    viewer, deployer = holder("viewer", "default"), holder("deployer", "default")
    assert [row["Release"] for row in viewer.get("/ui/api/stack/paint")["Releases"]] == [2, 1]
    assert viewer.send("PUT", rollback).status == 403
    assert deployer.send("PUT", "/ui/api/role-policy/viewer").status == 403
    assert deployer.send("PUT", "/ui/api/stack/paint").status == 404
    assert "must be a number" in deployer.send("PUT", "/ui/api/stack-rollback/paint").body
    assert viewer.get("/ui/api/job-urls/web")["URLs"][0].startswith("http://127.0.0.1:")
    assert "dry run" in deployer.get(rollback)["Output"]
    assert stage.api.get("/v1/job/paint")["Meta"]["color"] == "green"
    deployer.put(rollback)
    wait(
        lambda: "already on release 1" in deployer.put(rollback)["Output"],
        "the instances to change",
    )
    assert stage.api.get("/v1/job/paint")["Meta"]["color"] == "blue"
    stage.api.delete("/v1/job/paint", purge="true")


def test_a_revert_and_a_rollback_name_the_volume_before_they_detach_it(stage, page, tmp_path):
    volume = (
        'volume "v" {\ntype = "host"\nsource = "orders"\n}',
        'volume_mount {\nvolume = "v"\ndestination = "/orders"\n}',
    )
    path = tmp_path / "ledger.nomad.hcl"
    for request, mount in (("", ""), volume):
        task = f'task "t" {{\ndriver = "exec"\nconfig {{ command = "true" }}\n{mount}\n}}'
        path.write_text(f'job "ledger" {{\ngroup "g" {{\ncount = 0\n{request}\n{task}\n}}\n}}')
        assert (
            main(
                [
                    "up",
                    "-detach",
                    "-name=ledger",
                    f"-f={path}",
                    f"-address={stage.api.address}",
                    f"-token={stage.api.token}",
                ]
            )
            == 0
        )
    assert (
        "No changes were made"
        in stage.api.send("PUT", "/ui/api/stack-rollback/ledger?release=1").body
    )
    for url, button in (
        ("/jobs/ledger/versions", "Revert to version 0"),
        ("/applications/ledger", "Roll back ledger to release 1"),
    ):
        page.goto(stage.at(url))
        page.get_by_role("button", name=button).click()
        expect(page.get_by_role("dialog").locator(".failure").first).to_contain_text(
            'detaches the volume "orders"'
        )
    _confirm(page, "Roll back")
    page.get_by_text("Rolling back ledger").wait_for()
    assert not stage.api.get("/v1/job/ledger")["TaskGroups"][0]["Volumes"]
    stage.api.send("DELETE", "/v1/job/ledger?purge=true")


def test_the_overview_counts_jobs_without_listing_them(stage, page):
    stub = stage.api.get("/v1/jobs")[0]
    blocked = stub | {"Health": {"State": "blocked", "Running": 0, "Desired": 1, "Reason": ""}}
    totals = {"JobCount": 5000, "UnhealthyCount": 300, "Running": 9000, "Desired": 9300}
    body = totals | {"Unhealthy": [blocked], "Recent": []}
    page.route(re.compile("/v1/jobs/overview"), lambda route: route.fulfill(json=body))
    urls = []
    page.on("request", lambda request: urls.append(request.url))
    page.goto(stage.at("/"))
    expect(page.locator(".tile", has_text="Jobs")).to_contain_text(re.compile("5,000.*300"))
    expect(page.locator(".tile", has_text="Allocations")).to_contain_text("of 9,300 desired")
    expect(page.get_by_role("link", name="Show all 300 unhealthy jobs")).to_be_visible()
    assert not [url for url in urls if re.search(r"/v1/jobs(\?|$)", url)]


def test_a_lost_host_is_one_row_and_stays_in_the_counts(stage, page):
    """The responses are those after autopilot's cleanup. tests/drill/test_ui_outages.py loses a real host."""
    peer = stage.api.get("/v1/operator/autopilot/health")["Servers"][0]
    node, stub = stage.api.get("/v1/nodes")[0], stage.api.get("/v1/jobs")[0]
    alert = {"Subject": "host/h2", "Severity": "critical", "Incident": "i", "NextStep": ""}
    health = {"State": "blocked", "Running": 0, "Desired": 1, "Reason": 'node "h2" was lost'}
    responses = {
        "operator/autopilot/health": {
            "FailureTolerance": 0,
            "Servers": [peer, peer | {"ID": "3", "Name": "h3.global", "Leader": False}],
            "MissingServers": [{"ID": "2", "Name": "h2", "Address": ""}],
        },
        "nodes": [node, node | {"ID": "2", "Name": "h2", "Status": "down"}],
        "jobs/overview": stage.api.get("/v1/jobs/overview")
        | {"UnhealthyCount": 1, "Unhealthy": [stub | {"Name": "ledger", "Health": health}]},
        "alerts": [alert | {"ID": kind, "Kind": kind} for kind in ("node-lost", "server-lost")],
    }
    for path, body in responses.items():
        url = re.compile(rf"/v1/{path}(\?|$)")
        page.route(url, lambda route, _request, body=body: route.fulfill(json=body))
    page.goto(stage.at("/"))
    expect(page.locator(".tile", has_text="Servers")).to_contain_text("2/3")
    expect(page.locator(".tile", has_text="Nodes")).to_contain_text("1/2")
    expect(page.locator(".incidents > li")).to_have_text(
        [re.compile("Host h2.*2 of 3 servers.*ledger.*nomadpy cluster replace h2 USER@NEW")]
    )
    page.goto(stage.at("/servers"))
    expect(page.get_by_role("row", name="h2.global")).to_contain_text("removed from Raft")


def test_a_team_sees_and_stops_its_service_fault(stage: Stage, anonymous_page: Page) -> None:
    api, page = stage.api, anonymous_page
    rules = 'namespace "default" { policy = "write" }'
    api.put("/v1/acl/policy/tests", {"Name": "tests", "Rules": rules})
    secret = api.put("/v1/acl/token", {"Type": "client", "Policies": ["tests"]})["SecretID"]
    spec = real_cluster.job("icy", real_cluster.group(real_cluster.shell("exec sleep 600")))
    api.put("/v1/jobs", {"Job": spec})
    fault = {"Fault": "freeze", "Job": "icy", "Replica": "0", "Duration": 90 * 10**9}
    wait(lambda: api.put("/v1/faults", fault), "the task to run and freeze")

    page.add_init_script(f"sessionStorage.setItem('nomadpy.token', {json.dumps(secret)})")
    page.goto(stage.at("/faults"))
    page.get_by_text("Namespace default").wait_for()
    page.get_by_role("button", name="Stop freeze on icy (replica 0)").click()
    page.get_by_text("No active faults visible to your token").wait_for()
    assert api.get("/v1/faults") == []
    api.delete("/v1/job/icy", purge="true")


def test_faults_that_cannot_be_read_are_not_shown_as_absent(stage: Stage, page: Page) -> None:
    page.route("**/v1/faults?*", lambda route: route.fulfill(status=500, body="rpc timeout"))
    page.goto(stage.at("/faults"))
    page.get_by_text("rpc timeout").wait_for()
    expect(page.get_by_text("No active faults")).to_have_count(0)


def test_an_operator_without_a_namespace_is_told_that_faults_may_be_hidden(
    stage: Stage, anonymous_page: Page
) -> None:
    api, page = stage.api, anonymous_page
    rules = 'operator { policy = "read" }\nagent { policy = "read" }\nnode { policy = "read" }'
    api.put("/v1/acl/policy/hosts", {"Name": "hosts", "Rules": rules})
    secret = api.put("/v1/acl/token", {"Type": "client", "Policies": ["hosts"]})["SecretID"]
    page.add_init_script(f"sessionStorage.setItem('nomadpy.token', {json.dumps(secret)})")
    page.goto(stage.at("/faults"))
    expect(page.get_by_text("No active faults visible to your token")).to_be_visible()
