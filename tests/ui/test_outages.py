"""Open tabs tell the truth while three servers lose their leader, their quorum and a client, and then recover without a reload."""

import re
import tempfile
from pathlib import Path

import pytest
from playwright.sync_api import expect

from nomadpy.demo.cluster import LocalCluster, free_ports
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from tests.support.ui.accessibility import check_appearance
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

LIMIT_S = 180
TIMEOUT_MS = LIMIT_S * 1000


@pytest.fixture(scope="module")
def running_cluster():
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-ui-"))
    try:
        with LocalCluster(directory, servers=3, clients=1, plain_http=free_ports(1)[0]) as local:
            local.prepare()
            local.start()
            yield local
    finally:
        end_processes_of(directory)
        remove_folder(directory)


@pytest.fixture
def cluster(running_cluster):
    """The cluster, with every agent running and healthy."""
    local = running_cluster
    for daemon in (*local.servers, *local.clients):
        if daemon not in local.running():
            daemon.start()
    api = local.api(local.wait_leader(seconds=LIMIT_S))
    local.wait_nodes(1, seconds=LIMIT_S)
    wait(lambda: api.get("/v1/operator/autopilot/health")["FailureTolerance"] == 1)
    return local


def see(locator, text):
    expect(locator).to_contain_text(text, timeout=TIMEOUT_MS)


def open_page(page, title):
    page.get_by_role("navigation", name="Pages").get_by_role("link", name=title).click()


def test_a_lost_leader_and_a_lost_quorum_are_shown_until_they_end(cluster, anonymous_page):
    page = anonymous_page
    main = page.get_by_role("main")
    leader = cluster.wait_leader(seconds=LIMIT_S)
    survivor, follower = (server for server in cluster.servers if server is not leader)
    page.goto(f"http://{survivor.http}/ui/servers")
    see(main, "All 3 servers are healthy")
    expect(page.get_by_role("button", name=re.compile("Make .* the leader"))).to_have_count(2)
    page.set_viewport_size({"width": 1280, "height": 800})
    table = page.get_by_role("region", name="Table of servers")
    assert table.evaluate("table => table.scrollWidth - table.clientWidth") == 0

    leader.kill()
    see(main, "2 of 3 servers are healthy. If one more fails, scheduling stops.")
    expect(page.locator(".outage")).to_have_count(0, timeout=TIMEOUT_MS)

    follower.kill()
    see(page.locator(".outage"), re.compile(r"no leader since \d.*nomadpy cluster recover"))
    see(page.locator(".connection"), "No leader")
    see(main, "The quorum is lost")
    expect(main).not_to_contain_text("If one more fails")
    expect(table.get_by_role("button")).to_have_text(["Name", "Status", "Role", "Last index"])
    report = cluster.api(survivor).send("GET", "/v1/operator/autopilot/health").body
    assert [
        row["LastContact"] for row in report["Servers"] if row["Name"].startswith(follower.name)
    ] != ["0s"]
    check_appearance(page, "quorum-servers", allow_problems=True)
    open_page(page, "Overview")
    see(page.get_by_label("Incidents"), "no quorum")
    expect(page.get_by_label("Incidents")).not_to_contain_text("cluster replace")
    check_appearance(page, "quorum-overview", allow_problems=True)

    open_page(page, "Variables")
    page.get_by_role("alert").wait_for(timeout=TIMEOUT_MS)
    follower.start()
    expect(page.locator(".outage")).to_have_count(0, timeout=TIMEOUT_MS)
    see(main, "No variables")


def test_a_tab_on_a_dead_server_keeps_its_data_and_recovers(cluster, anonymous_page):
    page = anonymous_page
    server = cluster.servers[0]
    page.goto(f"http://{server.http}/ui/servers")
    see(page.get_by_role("main"), "All 3 servers are healthy")

    server.kill()
    see(page.locator(".outage"), re.compile(r"not responded since \d"))
    see(page.locator(".stale").first, "Not updated since")
    rows = page.get_by_role("region", name="Table of servers").locator("tbody tr")
    expect(rows).to_have_text([re.compile(f"server-{n}.*127.0.0.1.*unknown") for n in (1, 2, 3)])
    expect(page.get_by_role("main")).not_to_contain_text("servers are healthy")
    check_appearance(page, "dead-server", allow_problems=True)

    open_page(page, "Variables")
    see(page.get_by_role("alert"), "It will open when the agent is back")
    server.start()
    see(page.get_by_role("main"), "No variables")
    expect(page.locator(".outage")).to_have_count(0, timeout=TIMEOUT_MS)


def test_a_dead_clients_page_has_a_next_step_and_no_healthy_drivers(cluster, anonymous_page):
    page = anonymous_page
    server = cluster.servers[0]
    (node,) = cluster.api(server).get("/v1/nodes")
    page.goto(f"http://{server.http}/ui/clients/{node['ID']}")
    drivers = page.locator(".box", has=page.get_by_role("heading", name="Drivers"))
    see(drivers, "healthy")

    cluster.clients[0].kill()
    see(page.get_by_role("main"), "nomadpy cluster replace client-1 USER@NEW")
    expect(drivers).not_to_contain_text("healthy")
    check_appearance(page, "dead-client", allow_problems=True)

    cluster.clients[0].start()
    see(drivers, "healthy")
    expect(page.get_by_role("main")).not_to_contain_text("cluster replace")
