"""Five machines join from the manual's cloud-init example, and are powered off in turn under traffic."""

import contextlib
import functools
import http.server
import json
import platform
import re
import ssl
import subprocess
import threading
import time

import pytest
from jepsen_style.lab import disks
from jepsen_style.lab.lab import on_each
from jepsen_style.lab.lan import GATEWAY

from nomadpy.demo.client import ApiClient
from nomadpy.provisioning.software.offline import build_debian_package
from tests.support import partners
from tests.support.drill.drill_load import PROXY_PORT, Stream, fetch_page
from tests.support.drill.drill_manual import Section, type_in
from tests.support.drill.laptop import offline_runtime
from tests.support.drill.production_client import HOST_NAME, request
from tests.support.real_cluster import group, job
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PAGE = "how-to/autoscaling-groups"
INSTANCES = 6
ALERT_DELAY_S = 90
"""Longer than a lost node takes to raise its alert."""

# The only data source is a directory, so cloud-init contacts no metadata service. Its other modules would reconfigure the host.
CLOUD_CONFIG = """
datasource_list: [NoCloud]
datasource: {NoCloud: {fs_label: null}}
network: {config: disabled}
system_info: {distro: debian}
cloud_init_modules: [write-files]
cloud_config_modules: [runcmd]
cloud_final_modules: [package-update-upgrade-install, scripts-user]
"""
FIRST_BOOT = """
set -e
for stage in 'init --local' init 'modules --mode config' 'modules --mode final'; do
    python3 -B -c 'import sys; sys.path.append("/srv/cloud-init/usr/lib/python3/dist-packages")
from cloudinit.cmd.main import main; sys.exit(main())' $stage
done
"""
IMAGE = """
mkdir -p image/bin image/www/cgi-bin && cp /bin/busybox image/bin && echo hello >image/www/index.html
printf '#!/bin/busybox sh\\n/bin/busybox sleep 0.2; printf "Content-Type: text/plain\\\\r\\\\n\\\\r\\\\nok"' >image/www/cgi-bin/ledger
chmod +x image/www/cgi-bin/ledger && tar -cC image . | docker import - web >/dev/null
. /etc/nomadpy/admin.env && nomadpy image push web 2>/dev/null
"""


def cloud_init():
    """Return a directory with the files of the distribution's cloud-init and its Python libraries."""

    def download(directory):
        kinds = ("recommends", "suggests", "conflicts", "breaks", "replaces", "enhances")
        query = ["apt-cache", "depends", "--recurse", *(f"--no-{kind}" for kind in kinds)]
        needed = subprocess.check_output([*query, "cloud-init"], text=True)
        libraries = re.findall(r"^python3-(?!minimal)[^\s:]+$", needed, re.MULTILINE)
        partners.install("apt-get", "-qq", "download", "cloud-init", *libraries, cwd=directory)
        for package in list(directory.glob("*.deb")):
            subprocess.run(["dpkg", "-x", package, directory], check=True)
            package.unlink()

    return disks.cached("cloud-init", b"", download)


@contextlib.contextmanager
def published_package(directory):
    """Yield the URL of the Debian package."""
    package = build_debian_package(platform.machine(), offline_runtime(), directory)
    package.rename(directory / "nomadpy.deb")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=directory)
    with http.server.ThreadingHTTPServer((GATEWAY, 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://{GATEWAY}:{server.server_port}/nomadpy.deb"
        finally:
            server.shutdown()
            thread.join()


def create_cluster(hosts):
    """Make each host a server and a client. Return an API client, and a TLS context that trusts the ingress."""
    first = hosts[0]
    first.run("nomadpy cluster init")
    first.run("cp /etc/nomadpy/admin.env .variables")
    admin = ". /etc/nomadpy/admin.env && nomadpy"
    # Not every kernel has WireGuard.
    first.run(f"{admin} network enable -allow-unencrypted")
    token = json.loads(first.run(f"{admin} cluster token create -server -json"))["Token"]
    on_each(hosts[1:], lambda host: host.run(f"nomadpy cluster join -server -client {token}"))
    tls = ssl.create_default_context(cafile=first.path("/etc/nomadpy/nomad-agent-ca.pem"))
    secret = first.run(". /etc/nomadpy/admin.env && echo $NOMAD_TOKEN").strip()
    return ApiClient(f"{first.address}:4646", tls, token=secret), tls


def web_job(image):
    """Prefer the group's machines, and fall back to the others."""
    task = {
        "Name": "web",
        "Driver": "docker",
        "Config": {"image": image, "command": "/bin/busybox", "init": True},
        "Resources": {"CPU": 50, "MemoryMB": 32},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
    }
    task["Config"]["args"] = ["httpd", "-f", "-p", "8000", "-h", "/www"]
    common = {"Provider": "nomad", "PortLabel": "http"}
    common["Checks"] = [{"Type": "http", "Path": "/", "Interval": 2 * 10**9, "Timeout": 2 * 10**9}]
    services = [
        {**common, "Name": "site", "Ingress": {"HostNames": [HOST_NAME]}},
        {**common, "Name": "web", "Proxy": {"Port": PROXY_PORT, "Publish": True}},
    ]
    network = {"Mode": "bridge", "DynamicPorts": [{"Label": "http", "To": 8000}]}
    return job(
        "web",
        group(task, count=INSTANCES, Networks=[network], Services=services),
        NodePool="all",
        Affinities=[
            {"LTarget": "${node.pool}", "RTarget": "workers", "Operand": "=", "Weight": 100}
        ],
    )


def test_five_machines_join_and_leave_without_a_failed_request_or_an_alert(site, tmp_path):
    tools = {"/srv/cloud-init": cloud_init()}
    offline_runtime()
    lab = site.new_lab()
    permanent = [site.current.add_host(lab, f"h{number}") for number in (1, 2, 3)]
    api, tls = create_cluster(permanent)
    create_pool, create_token, history = Section(PAGE, "Create a token for the group").steps
    token = re.search(r"nomadpy1_\S+", type_in(permanent[0], create_pool, create_token))[0]
    (template,) = Section(PAGE, "Write the launch template").blocks

    def nodes():
        return {node["Name"]: node for node in api.get("/v1/nodes")}

    def running():
        allocs = api.get("/v1/job/web/allocations")
        return {a["ID"]: a["NodeName"] for a in allocs if a["ClientStatus"] == "running"}

    def is_settled():
        return len(running()) == INSTANCES and api.get("/v1/job/web/health")["State"] == "healthy"

    def launch(name, image):
        host = lab.add(name, image=image, read_only=tools)
        user_data = template.text.replace("https://files.example.org/nomadpy.deb", url)
        host.write("/var/lib/cloud/seed/nocloud/user-data", user_data.replace("POOL_TOKEN", token))
        host.write("/var/lib/cloud/seed/nocloud/meta-data", f"instance-id: {name}\n")
        host.write("/etc/cloud/cloud.cfg", CLOUD_CONFIG)
        host.run(FIRST_BOOT)
        assert (nodes()[name]["Status"], nodes()[name]["NodePool"]) == ("ready", "workers")
        print(f"{time.strftime('%X')} {name} has joined", flush=True)
        return host

    spec = web_job(permanent[0].run(IMAGE).strip())
    api.put("/v1/jobs", {"Job": spec})
    wait(is_settled, "the first deployment")
    for host in permanent:
        wait(lambda host=host: request(host, tls), f"the ingress of {host.name}")
    alerts = set()

    def note_alerts(_host, _number):
        alerts.update(
            (a["Kind"], a["Subject"], a["Cause"]) for a in api.get("/v1/alerts", namespace="*")
        )

    with contextlib.ExitStack() as stack:
        url = stack.enter_context(published_package(tmp_path))
        senders = (fetch_page, lambda host, number: request(host, tls, "POST", number), note_alerts)
        streams = [Stream(send, lambda: permanent, 0.2) for send in senders]
        for stream in streams:
            stack.callback(stream.stop)
        # The first machine also lacks Docker and the other packages.
        machines = [launch(f"w{n}", "fresh" if n == 1 else "provisioned") for n in range(1, 6)]
        assert type_in(permanent[0], history).count("workers") == len(machines)
        spec["Meta"] = {"release": "2"}
        spec["TaskGroups"][0]["Spreads"] = [{"Attribute": "${node.unique.name}", "Weight": 30}]
        spec["TaskGroups"][0]["Update"] = {"MaxParallel": 2, "MinHealthyTime": 2 * 10**9}
        first_instances = running()
        api.put("/v1/jobs", {"Job": spec})
        wait(lambda: running().keys().isdisjoint(first_instances) and is_settled(), "the update")
        assert set(running().values()) >= {host.name for host in machines}

        before = running()
        machines[0].run("systemctl restart nomadpy")
        wait(lambda: nodes()["w1"]["Status"] == "ready", "the restarted agent")
        assert running() == before

        for host in machines:
            started, instances = time.monotonic(), list(running().values()).count(host.name)
            host.shut_down()
            took_s = time.monotonic() - started
            print(f"{host.name} moved {instances} instances and was off after {took_s:.0f} s")
            assert nodes()[host.name]["StatusDescription"] == "left the cluster"
            wait(is_settled, f"the replacements for {host.name}")
        time.sleep(ALERT_DELAY_S)

        print(
            f"Requests through the proxy and the ingress: {[len(s.requests) for s in streams[:2]]}"
        )
        assert [sent.error for stream in streams for sent in stream.requests if sent.error] == []
        assert not alerts
        assert {a["ClientStatus"] for a in api.get("/v1/allocations")} == {"running", "complete"}

        # A machine can return, and then its crash does raise an alert.
        machines[-1].power_on()
        wait(lambda: nodes()["w5"]["SchedulingEligibility"] == "eligible", "the machine's return")
        machines[-1].power_off()
        wait(lambda: any(kind == "node-lost" for kind, *_ in alerts), "the alert")
