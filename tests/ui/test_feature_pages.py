"""One real task on each page for applications, ingress, storage, the network and policies, on a cluster with two nodes."""

import contextlib
import hashlib
import io
import json
import re
import sys
import tarfile
import tempfile
import time
import urllib.request
from pathlib import Path

import pytest
from playwright.sync_api import expect

from nomadpy.api_client.client import Client, Settings
from nomadpy.demo.client import ApiClient
from nomadpy.demo.cluster import LocalCluster, free_ports
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from nomadpy.demo.temporary import stop_jobs
from nomadpy.local.images import push_archive
from tests.support.real_cluster import contained, group, job, on_node, shell
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server
from tests.support.ui.accessibility import check_appearance
from tests.support.ui.ui_stage import WEB_SERVER, Stage, deploy_stack
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.long]

LIMIT_S = 180
CAPABILITIES = [{"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}]
PORT = [{"DynamicPorts": [{"Label": "http"}]}]


@pytest.fixture(scope="module")
def ports():
    return dict(zip(("api", "http", "https"), free_ports(3), strict=True))


@pytest.fixture(scope="module")
def cluster(ports):
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-ui-"))
    (directory / "backups").mkdir()
    (directory / "password").write_text("password")
    acl = "acl { enabled = true }\n"
    client = f"""client {{
      network_interface = "lo"
      options {{
        "ingress.http_port" = "{ports["http"]}"
        "proxy.web_port"    = "{ports["https"]}"
      }}
      volume_backups {{
        repository    = "{directory}/backups"
        password_file = "{directory}/password"
      }}
    }}
    """
    settings = {"server_extra": acl, "client_extra": acl + client, "plain_http": ports["api"]}
    try:
        with LocalCluster(directory, servers=1, clients=2, **settings) as local:
            local.prepare()
            local.start()
            api = local.api(local.wait_leader(seconds=LIMIT_S))
            local.token = wait(lambda: api.put("/v1/acl/bootstrap"))["SecretID"]
            local.wait_nodes(2, seconds=LIMIT_S)
            yield local
            stop_jobs(local)
    finally:
        end_processes_of(directory)
        remove_folder(directory)


@pytest.fixture(scope="module")
def stage(cluster):
    api = cluster.api(cluster.clients[0])
    nodes = {node["Name"]: node["ID"] for node in api.get("/v1/nodes")}
    return Stage(f"http://{api.address}", api, nodes)


def run(stage, spec):
    """Run a job on the node that stays up, and return its allocation's ID."""
    stage.api.put("/v1/jobs", {"Job": spec | {"Constraints": [on_node("client-1")]}})
    path = f"/v1/job/{spec['ID']}/allocations"
    return wait(
        lambda: [row["ID"] for row in stage.api.get(path) if row["ClientStatus"] == "running"]
    )[0]


def click(page, name):
    page.get_by_role("button", name=name).click()


def confirm(page, name):
    page.get_by_role("dialog").get_by_role("button", name=name, exact=True).click(
        timeout=LIMIT_S * 1000
    )
    page.get_by_role("dialog").wait_for(state="detached", timeout=LIMIT_S * 1000)


def see(page, text):
    page.get_by_text(text).first.wait_for(timeout=LIMIT_S * 1000)


def fetch(url, **headers):
    """Return a page's text, or None while it is not served."""
    try:
        with urllib.request.urlopen(
            urllib.request.Request(url, headers=headers), timeout=10
        ) as response:
            return response.read().decode()
    except OSError:
        return None


def test_the_first_token_gets_a_ready_made_role(stage, page):
    assert stage.api.get("/v1/acl/policies") == []
    page.goto(stage.at("/administration/tokens"))
    click(page, "New token")
    page.get_by_label("Name", exact=True).fill("ann")
    check_appearance(page, "new-token")
    click(page, "Create token")
    viewer = ApiClient(stage.api.address, token=page.get_by_label("Secret ID").inner_text().strip())
    assert len(viewer.get("/v1/nodes")) == 2
    assert viewer.send("PUT", "/v1/jobs", {"Job": job("no", group(shell("true")))}).status == 403


def test_an_application_is_rolled_back_and_serves_its_old_content(stage, page, tmp_path):
    for color in ("blue", "green"):
        deploy_stack(stage, tmp_path, color)
    page.goto(stage.at("/applications"))
    see(page, "1 of 1 service healthy, 1 of 1 instance running")
    check_appearance(page, "applications")
    page.get_by_role("link", name="paint").first.click()
    url = page.get_by_role("link", name="http://").first
    wait(lambda: fetch(url.get_attribute("href")) == "green\n")
    expect(page.locator(".head button")).to_have_count(0)
    click(page, "Roll back paint to release 1")
    expect(page.get_by_label("Plan")).to_contain_text("Meta[color]: changed")
    page.get_by_text("Job diff").click()
    expect(page.get_by_label("Job diff")).to_contain_text('args[1]: "(hidden)" => "(hidden)"')
    check_appearance(page, "application-rollback")
    confirm(page, "Roll back")
    expect(page.get_by_role("row", name="Rollback to 1")).to_contain_text("current")
    wait(lambda: fetch(url.get_attribute("href")) == "blue\n")
    check_appearance(page, "application")
    page.get_by_role("link", name="paint").click()
    summary = page.get_by_role("region", name="Summary")
    assert fetch(summary.get_by_role("link", name="http://").get_attribute("href")) == "blue\n"


def test_a_stacks_job_shows_a_plan_before_its_rollback(stage, page):
    spec = job("member", group(shell("sleep 1000")), Meta={"nomadpy_stack": "other"})
    run(stage, spec)
    wait(lambda: stage.api.get("/v1/job/member")["Stable"])
    broken = group(shell("exit 7"), RestartPolicy={"Attempts": 0, "Mode": "fail"})
    stage.api.put("/v1/jobs", {"Job": spec | {"TaskGroups": [broken]}})
    wait(lambda: stage.api.get("/v1/job/member/health")["State"] == "failing")
    page.goto(stage.at("/jobs/member@default"))
    click(page, "Roll back to version 0")
    expect(page.get_by_label("Plan")).to_contain_text('"exit 7" => "sleep 1000"')
    confirm(page, "Roll back")
    see(page, "Healthy: 1 of 1 running")


def test_a_blocked_evaluation_leads_to_its_cause_and_the_job_shows_its_image(stage, page):
    spec = job("stuck", group(contained("shop:7", "true")), Constraints=[on_node("nowhere")])
    stage.api.put("/v1/jobs", {"Job": spec})
    page.goto(stage.at("/evaluations"))
    see(page, "Why not placed?")
    check_appearance(page, "evaluations")
    click(page, "Blocked")
    page.get_by_role("row", name=re.compile("stuck.*blocked")).get_by_text(
        "Why not placed?"
    ).click()
    see(page, "1 of 1 cannot be placed")
    page.get_by_role("main").get_by_role("link", name="Overview").click()
    expect(page.get_by_role("region", name="Summary")).to_contain_text("shop:7")


def test_a_saved_secret_is_rolled_out_to_the_job_that_uses_it(stage, page):
    stage.api.put("/v1/var/nomad/jobs/mailer", {"Items": {"key": "old"}})
    secrets = [{"Name": "s", "Provider": "nomad", "Path": "nomad/jobs/mailer"}]
    task = shell(
        "echo $KEY > local/key; sleep 1000", Secrets=secrets, Env={"KEY": "${secret.s.key}"}
    )
    alloc = run(stage, job("mailer", group(task)))
    page.goto(stage.at("/variables/var/nomad/jobs/mailer@default"))
    click(page, "Edit")
    page.get_by_label("Value of key").fill("new")
    click(page, "Save")
    click(page, "Show the value of key")
    page.get_by_text("new", exact=True).wait_for()
    see(page, "keep the old value")
    check_appearance(page, "variable")
    file = f"/v1/client/fs/cat/{alloc}?path=main/local/key"
    assert stage.api.get(file) == "old\n"
    click(page, "Rolling restart")
    confirm(page, "Restart")
    wait(lambda: stage.api.get(file) == "new\n")


def test_a_route_shows_its_traffic(stage, page, ports):
    ingress = {"HostNames": ["www.example.org"], "Redirect": False}
    service = {"Name": "site", "Provider": "nomad", "PortLabel": "http", "Ingress": ingress}
    run(stage, job("site", group(shell(WEB_SERVER), Networks=PORT, Services=[service])))
    page.goto(stage.at("/ingress"))
    traffic = page.get_by_text(re.compile(r"\d+% errors"))
    wait(
        lambda: (
            fetch(f"http://127.0.0.1:{ports['http']}/", Host="www.example.org") and traffic.count()
        )
    )
    check_appearance(page, "ingress")
    page.get_by_role("link", name="www.example.org/").click()
    page.get_by_role("link", name="client-1").wait_for()


def test_a_certificate_is_uploaded_and_deleted(stage, page, cluster):
    page.goto(stage.at("/ingress/certificates"))
    click(page, "Upload a certificate")
    page.get_by_label("Certificate name").fill("own")
    page.get_by_label("Certificate chain").fill(
        (cluster.certificates / "global-client-nomad.pem").read_text()
    )
    page.get_by_label("Private key").fill(
        (cluster.certificates / "global-client-nomad-key.pem").read_text()
    )
    confirm(page, "Upload")
    see(page, "client.global.nomad")
    check_appearance(page, "certificates")
    click(page, "Delete certificate own")
    confirm(page, "Delete")
    assert "own" not in [row["Name"] for row in stage.api.get("/v1/ingress/certificates")]


def test_an_unused_image_is_deleted(stage, page, tmp_path):
    layer = bytes(1024)
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    files = {
        "layer.tar": layer,
        "config.json": json.dumps(
            {"os": "linux", "architecture": "amd64", "rootfs": rootfs}
        ).encode(),
        "manifest.json": b'[{"Config": "config.json", "Layers": ["layer.tar"]}]',
    }
    with tarfile.open(tmp_path / "image.tar", "w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    with contextlib.closing(Client(Settings(stage.address, token=stage.api.token))) as client:
        push_archive(client, tmp_path / "image.tar", "shop-web")
    page.goto(stage.at("/images"))
    see(page, "shop-web")
    check_appearance(page, "images")
    click(page, "Delete image shop-web")
    confirm(page, "Delete")
    assert stage.api.get("/v1/images") == []


def test_an_admission_policy_rejects_jobs_until_it_is_deleted(stage, page):
    body = {"Job": job("forbidden", group(shell("true"), count=0))}
    page.goto(stage.at("/admission"))
    click(page, "New policy")
    page.get_by_label("Name", exact=True).fill("no-raw-exec")
    check_appearance(page, "admission-new")
    confirm(page, "Save")
    assert "no-raw-exec" in stage.api.put("/v1/jobs", body)["Warnings"]
    click(page, "Edit no-raw-exec")
    page.get_by_label("If a job fails").select_option("hard-mandatory")
    page.get_by_label("CEL expression").fill('job.ID != "forbidden"')
    confirm(page, "Save")
    see(page, "hard-mandatory")
    check_appearance(page, "admission")
    body["Job"]["Priority"] = 60
    assert stage.api.send("PUT", "/v1/jobs", body).status >= 400
    click(page, "Delete policy no-raw-exec")
    confirm(page, "Delete")
    assert stage.api.send("PUT", "/v1/jobs", body).status == 200


def test_the_autoscalers_decision_is_shown(stage, page):
    check = {"query": "avg_cpu-allocated", "strategy": [{"target-value": [{"target": 70}]}]}
    policy = {"evaluation_interval": "5s", "check": [{"cpu": [check]}]}
    scaling = {"Min": 1, "Max": 4, "Enabled": True, "Policy": policy}
    run(stage, job("elastic", group(shell("sleep 1000"), Scaling=scaling)))
    page.goto(stage.at("/scaling"))
    see(page, "Has 1, recommends 1")
    expect(page.get_by_role("row", name="elastic")).to_contain_text("1 to 4 instances")
    check_appearance(page, "scaling")


def test_a_database_shows_its_primary_and_replication_lag(stage, page):
    """The members are scripts that write a status file. The tests of `nomadpy postgres` run real ones."""
    primary = {
        "state": "running",
        "role": "primary",
        "version": 170002,
        "replicas": {"b": {"sync": True, "lag_bytes": 2048}},
    }
    replica = {"state": "streaming", "role": "replica", "version": 170002, "name": "b"}
    env = {"STATUS_0": json.dumps(primary), "STATUS_1": json.dumps(replica)}
    env["HISTORY"] = json.dumps([[int(time.time()) - 30 * n, 7, 5 << 20, n] for n in range(9)])
    script = "cd local; printenv HISTORY > history.json; printenv STATUS_$NOMAD_ALLOC_INDEX > status.json; sleep 1000"
    members = group(shell(script, name="postgres", Env=env), name="postgres", count=2)
    items = {"id": "db-1", "state": "ready", "members": "2", "app_password": "hunter2"}
    stage.api.put("/v1/var/nomad/jobs/db/postgres", {"Items": items})
    run(stage, job("db", members, Meta={"nomadpy_postgres": "db-1"}))
    page.goto(stage.at("/databases"))
    see(page, "2 of 2 running")
    check_appearance(page, "databases")
    page.get_by_role("link", name="db", exact=True).click()
    expect(page.get_by_role("row", name="sync replica")).to_contain_text("2 KiB")
    see(page, "db.default.virtual.nomad:5432")
    expect(page.get_by_role("figure")).to_contain_text(["7", "5 MiB", "Replication lag"])
    check_appearance(page, "database")
    assert "hunter2" not in str(stage.api.get("/ui/api/database/db"))


def test_a_csi_volume_is_inspected_and_deleted(stage, page, cluster):
    program = Path(__file__).parents[2] / "docs/plugins/directory_csi.py"
    script = f"exec {sys.executable} {program} {cluster.folder}/storage client-1"
    plugin = shell(
        script,
        CSIPluginConfig={"ID": "directory", "Type": "monolith"},
        Resources={"CPU": 100, "MemoryMB": 256},
    )
    run(stage, job("plugin", group(plugin)))
    volume = {
        "ID": "disk",
        "Name": "disk",
        "PluginID": "directory",
        "RequestedCapabilities": CAPABILITIES,
    }
    (created,) = wait(lambda: stage.api.put("/v1/volume/csi/disk/create", {"Volumes": [volume]}))[
        "Volumes"
    ]
    page.goto(stage.at("/storage/csi"))
    see(page, "1/1 up")
    check_appearance(page, "csi")
    page.get_by_role("link", name="disk").click()
    expect(page.locator(".pairs")).to_contain_text(created["ExternalID"])
    check_appearance(page, "csi-volume")
    click(page, "Delete volume disk")
    confirm(page, "Delete")
    see(page, "No CSI volumes")


def test_network_policies_are_listed(anonymous_page, tmp_path):
    """This cluster has no clients, because they would change the host's routes and firewall."""
    with LocalCluster(tmp_path, servers=1, clients=0, plain_http=free_ports(1)[0]) as local:
        local.prepare()
        local.start()
        api = local.api(local.wait_leader(seconds=LIMIT_S))
        settings = "/v1/network/configuration"
        wait(lambda: api.send("PUT", settings, api.get(settings) | {"Enabled": True}).status == 200)
        policy = {"AllowFrom": ["billing/api"], "Egress": {"Allow": ["192.0.2.0/24"]}}
        idle = group(contained("shop:7", "true"), count=0, Networks=[{"Mode": "bridge"}])
        api.put("/v1/jobs", {"Job": job("accounts", idle, NetworkPolicy=policy)})
        anonymous_page.goto(f"http://{api.address}/ui/network")
        row = anonymous_page.get_by_role("row", name="accounts")
        expect(row).to_contain_text(re.compile("Allows billing/api.*Egress: 192.0.2.0/24"))
        check_appearance(anonymous_page, "network-policies")


def test_open_ports_show_their_job(stage, page):
    task = shell("exec busybox httpd -f -p $NOMAD_PORT_http -h $NOMAD_TASK_DIR")
    run(stage, job("lobby", group(task, Networks=[{"DynamicPorts": [{"Label": "http"}]}])))
    wait(lambda: "lobby" in str(stage.api.get("/v1/network/exposure")))
    page.goto(stage.at("/network"))
    page.get_by_role("link", name="Open ports").click()
    row = page.get_by_role("row", name='lobby dynamic port "http"')
    expect(row).to_contain_text("nothing")
    check_appearance(page, "open-ports")


def test_a_connection_is_checked(stage, page):
    run(stage, job("caller", group(shell("sleep 1000"))))
    page.goto(stage.at("/network"))
    page.get_by_label("Source").fill("typo")
    page.get_by_label("Destination").fill("caller:80")
    click(page, "Check")
    expect(page.get_by_role("alert")).to_contain_text("typo")
    page.get_by_label("Source").fill("caller")
    click(page, "Check")
    page.get_by_role("heading", name="Blocked: default/caller").wait_for()
    expect(page.get_by_role("main")).not_to_contain_text("`")
    check_appearance(page, "network")


def test_a_volume_is_replicated_and_goes_back_to_a_generation(stage, page):
    request = {
        "Name": "notes",
        "PluginID": "mkdir",
        "NodeID": stage.names["client-2"],
        "RequestedCapabilities": CAPABILITIES,
    }
    volume = stage.api.put("/v1/volume/host/create", {"Volume": request})["Volume"]
    file = Path(volume["HostPath"], "file")
    file.write_text("saved")
    page.goto(stage.at("/storage/volumes"))
    page.get_by_role("link", name="notes").click()
    click(page, "Stop replicating")
    confirm(page, "Stop replicating")
    see(page, "No other node has a copy")
    click(page, "Replicate")
    see(page, "Go back")
    check_appearance(page, "volume-replica")
    file.write_text("damaged")
    click(page, "Go back to generation")
    confirm(page, "Restore")
    see(page, "The restore succeeded")
    path = f"/v1/volume/host/{volume['ID']}"
    assert Path(stage.api.get(path)["HostPath"], "file").read_text() == "saved"
    (copy,) = wait(lambda: stage.api.get("/v1/volumes/copies"))
    assert Path(copy["HostPath"], "file").read_text() == "damaged"
    stage.api.delete(f"/v1/volumes/copy/{copy['ID']}")
    stage.api.delete(path)


def test_a_volume_is_backed_up_restored_and_recovered(stage, page, cluster):
    node = stage.names["client-2"]
    request = {
        "Name": "data",
        "PluginID": "mkdir",
        "NodeID": node,
        "RequestedCapabilities": CAPABILITIES,
    }
    path = (
        "/v1/volume/host/"
        + stage.api.put("/v1/volume/host/create", {"Volume": request})["Volume"]["ID"]
    )
    wait(lambda: stage.api.get(path)["State"] == "ready")
    file = Path(stage.api.get(path)["HostPath"], "file")
    file.write_text("saved")
    page.goto(stage.at("/storage/volumes"))
    page.get_by_role("row", name="client-2").get_by_role("link", name="data").click()
    click(page, "Back up now")
    see(page.get_by_role("table"), "manual")
    check_appearance(page, "volume")
    file.write_text("damaged")
    click(page, "Restore backup")
    confirm(page, "Restore")
    see(page, "The restore succeeded")
    assert file.read_text() == "saved"

    cluster.clients[1].kill()
    wait(lambda: stage.api.put(f"/v1/node/{node}/lost"))
    click(page, "Recover on another node")
    see(page, "Writes made after that backup are lost")
    check_appearance(page, "volume-recover")
    page.get_by_label("the old host is powered off").check()
    confirm(page, "Recover")
    see(page, "The recovery succeeded")
    page.get_by_role("link", name="client-1").wait_for()
    assert Path(stage.api.get(path)["HostPath"], "file").read_text() == "saved"

    cluster.clients[1].start()
    # The restore set one copy aside, and the returning node sets aside another.
    wait(lambda: len(stage.api.get("/v1/volumes/copies")) == 2)
    page.goto(stage.at("/storage/volumes"))
    see(page, "Set-aside copies")
    check_appearance(page, "volumes")
    buttons = page.get_by_role("button", name="Delete the copy of data")
    for remaining in (2, 1):
        expect(buttons).to_have_count(remaining)
        buttons.first.click()
        confirm(page, "Delete")
    wait(lambda: not stage.api.get("/v1/volumes/copies"))


def test_the_backups_page_shows_a_failed_test_restore(stage, page):
    volume = {"Name": "invoices", "PluginID": "mkdir", "RequestedCapabilities": CAPABILITIES}
    wait(lambda: stage.api.put("/v1/volume/host/create", {"Volume": volume}))
    page.goto(stage.at("/storage/backups"))
    see(page, "Cluster backups are off")
    with s3_server("minio") as s3:
        bucket = s3.new_bucket()
        storage = {
            "URL": f"s3://{bucket}",
            "Endpoint": s3.endpoint,
            "AccessKeyID": ACCESS_KEY,
            "SecretAccessKey": SECRET_KEY,
        }
        stage.api.put("/v1/backup", {"Storage": storage, "Schedule": {"Interval": "720h"}})
        for name in ("Cluster state", "Volume invoices"):
            expect(page.get_by_role("row", name=name).locator(".status")).to_have_text(
                "ok", timeout=LIMIT_S * 1000
            )
        for key in s3.keys(bucket):
            s3.put(bucket, key, s3.get(bucket, key)[:-1])
        page.get_by_role("button", name="Test restores").click()
        see(page, "The test restore failed")
        check_appearance(page, "backups")
        stage.api.delete("/v1/backup")
