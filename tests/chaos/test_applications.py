"""`chaos` finds a stack, a preview or a plain job on a real host, and changes nothing without consent."""

from xml.etree import ElementTree

import pytest

from tests.support.compose_site import service
from tests.support.real_cluster import group, isolated, job
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def shop(project):
    app = project("shop", replicas=2, has_worker=True)
    assert "add -preview" in app.cli("chaos", status=3)
    app.cli("up")
    return app


def test_nothing_happens_without_confirmation(shop):
    before = shop.allocations("web")
    printed = shop.cli("chaos", "-fault=deploy", status=3)
    assert "deploy=db, deploy=web, deploy=worker" in printed
    assert "pass -yes" in printed
    assert "kill=worker during cut=worker/db" in shop.cli("chaos", "-yes", "-dry-run", "shop")
    assert shop.allocations("web") == before


@pytest.mark.parametrize(
    ("schedule", "status", "text"),
    [
        ("cut=cache@1s", 3, "The services are: db, web, worker"),
        ("cut=db@0s, deploy=web#7@9s", 2, "No faults were started"),
        ("slow=fast:db@1s", 2, "No faults were started"),
        ("dns=db@0s+1s", 2, "dns=db had no effect"),
        ("freeze=worker@0s+3s", 2, "no request was seen to depend on worker"),
        ("cut=db@0s+9s, reset=db@1s", 2, "No faults were started"),
    ],
)
def test_a_fault_that_tests_nothing_does_not_pass(shop, schedule, status, text):
    assert text in shop.cli("chaos", "-yes", "-schedule", schedule, status=status)


def test_an_objective_fails_only_its_own_fault(shop):
    schedule = "-schedule=slow=200ms:web/db@0s+3s, cut=db@4s+2s"
    shop.cli("chaos", "-yes", schedule, "-require=slow: p50 < 150ms", "-junit=out.xml", status=1)
    failed = ElementTree.parse(shop.directory / "out.xml").findall(".//failure/..")
    assert [case.get("name") for case in failed] == ["slow=200ms:web/db", "verdict"]


def test_a_preview_is_tested_instead_of_the_stack_and_removed(shop):
    before = shop.allocations("web")
    printed = shop.cli("chaos", "-yes", "-preview", "-fault=deploy=web#1")
    assert "1 replica replaced" in printed
    assert ".shop.example/" in printed
    assert shop.allocations("web") == before
    assert not [stub for stub in shop.site.api.get("/v1/jobs") if "-pv" in stub["ID"]]


def test_a_correct_application_keeps_its_writes_through_every_fault(shop):
    printed = shop.cli(
        "chaos", "-yes", "-rate=8", "-write=POST /queue $CHAOS_ID", "-verify=GET /orders"
    )
    assert "acknowledged writes are stored once" in printed
    assert "warning" not in printed


def test_a_plain_job_is_probed_at_its_current_ports(shop):
    task = isolated("exec /usr/bin/python3 -m http.server -b $NOMAD_IP_http $NOMAD_PORT_http")
    network = {"DynamicPorts": [{"Label": "http"}]}
    shop.site.api.put(
        "/v1/jobs", {"Job": job("plain", group(task, Networks=[network]), Datacenters=["*"])}
    )
    wait(lambda: shop.site.api.get("/v1/job/plain/health")["State"] == "healthy", "the job")
    wait(lambda: "http://" in shop.cli("chaos", "-dry-run", "plain"), "its port")
    assert "Leaving out slow=200ms:plain" in shop.cli("chaos", "-dry-run", "plain")
    assert "1 replica replaced" in shop.cli("chaos", "-yes", "-fault=deploy", "plain")


def test_a_worker_that_is_not_restarted_fails_without_any_probe(project):
    app = project("lone")
    app.define({"worker": service(restart="no", healthcheck={"disable": True})})
    app.cli("up")
    printed = app.cli(
        "chaos", "-yes", "-fault=kill", "-fault=freeze", "-recovery-timeout=5s", status=1
    )
    assert "worker did not come back after it was killed" in printed
    assert "skipped" in printed
    assert "not healthy before any fault" in app.cli("chaos", "-yes", status=3)


def test_a_migration_that_finishes_during_the_run_is_not_accused(project):
    app = project("migrating")
    script = "sh -c 'until [ -e /done ]; do sleep 0.2; done'"
    app.define(
        {
            "db": service(),
            "migrate": service(command=script, restart="no", healthcheck={"disable": True}),
        }
    )
    app.cli("up")
    words = "chaos", "-yes", "-schedule=freeze=db@0s+8s", "-recovery-timeout=5s"
    with app.started(*words) as process:
        wait(lambda: app.site.api.get("/v1/faults"), "the fault")
        app.sh("migrate", "echo > /done")
        assert "migrate exited with code 0 during the test" in process.stdout.read()
        assert process.wait() == 3
    assert "not tested" in app.cli(*words, status=2)


def test_a_route_whose_certificate_cannot_be_issued_is_still_tested(project):
    """This must be the last test, because it gives the cluster a CA that is down."""
    app = project("uncertified")
    app.cli("cluster", "set", "acme.accept_terms=true", "acme.directory=https://127.0.0.1:1/dir")
    printed = app.cli("chaos", "-yes", "-preview", "-fault=cut=db", "-fault=deploy=web")
    assert "so it is not verified" in printed
    assert "status 500" in printed
