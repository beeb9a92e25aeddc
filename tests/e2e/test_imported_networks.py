"""Imported applications on a default two-node cluster: names, published ports and allowed host directories."""

import contextlib
import json
import os
import socket
import subprocess
import sys
from types import SimpleNamespace

import pytest
import yaml

from nomadpy.importers.jobs.stack import TEMPLATE_HASH_KEY
from nomadpy.models.jobs.stack_meta import FRESH_CONTAINERS_KEY
from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.lan_hosts import lan
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

CLIENT = "10.88.0.1"
SERVE = "mkdir -p /tmp/w; echo $(hostname) $POD_IP > /tmp/w/index.html; exec busybox httpd -f -v -p 8080 -h /tmp/w"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("imports")
    with contextlib.ExitStack() as cleanup:
        daemon = PrivateDocker()
        cleanup.callback(daemon.remove)
        add_host = cleanup.enter_context(lan())
        hosts = [add_host("h1", 11), add_host("h2", 12)]
        daemon.start()
        import_image(daemon.socket)
        for host, paths in zip(hosts, (f'"{directory}/media"', ""), strict=True):
            host.configure(
                f'plugin "docker" {{\n config {{\n endpoint = "{daemon.endpoint}"\n'
                f" volumes {{\n allowed_paths = [{paths}]\n }}\n }}\n}}\n"
                'client {\n memory_total_mb = 2000\n options {\n "dns.forward" = "none"\n }\n}\n'
            )
        server = hosts[0]
        server.init()
        api = server.api()
        settings = {"AllowUnencrypted": True, "CIDR": "10.187.0.0/16"}
        api.put("/v1/network/configuration", api.get("/v1/network/configuration") | settings)
        hosts[1].join(server, "-node", "h2")
        wait(
            lambda: sum(bool(n["Backend"]) for n in api.get("/v1/network/status")["Nodes"]) == 2,
            "both nodes to join",
        )
        environment = os.environ | {
            "DOCKER_HOST": daemon.endpoint,
            "NOMAD_ADDR": f"https://{server.address}:4646",
            "NOMAD_CACERT": str(next(server.config_dir.glob("nomad*-ca.pem"))),
            "NOMAD_TOKEN": server.admin_token(),
        }
        (directory / "project").mkdir()

        def cli(*words, stdin="", status=0):
            done = subprocess.run(
                [sys.executable, "-m", "nomadpy", *words],
                cwd=directory / "project", env=environment, input=stdin, text=True, timeout=150,
                stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            )  # fmt: skip
            print("$", *words, f"\n{done.stdout}")
            assert status in (None, done.returncode)
            return done.stdout

        yield SimpleNamespace(server=server, api=api, folder=directory, cli=cli)


def manifests(name, node, kind="Deployment", **service):
    container = {
        "name": name,
        "image": IMAGE,
        "command": ["sh", "-c", SERVE],
        "ports": [{"name": "http", "containerPort": 8080}],
        "env": [{"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
        "resources": {"limits": {"memory": "32Mi"}},
        "readinessProbe": {"httpGet": {"port": "http"}, "periodSeconds": 1},
    }
    pod = {"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [container]}
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    specs = {
        kind: {"template": template} | ({"serviceName": name} if kind == "StatefulSet" else {}),
        "Service": {
            "selector": {"app": name},
            "ports": [{"port": 80, "targetPort": "http"}],
            **service,
        },
    }
    return yaml.dump_all(
        {"kind": kind, "metadata": {"name": name}, "spec": spec} for kind, spec in specs.items()
    )


def expect_page(site, job, address, text):
    words = ("alloc", "exec", "-i=false", "-t=false", "-job", job, "busybox", "timeout", "5")
    fetch = ("busybox", "wget", "-qO-", f"http://{address}")
    wait(lambda: text in site.cli(*words, *fetch, status=None), f"{job} to reach {address}")


def host_ports(site, job):
    [alloc] = site.server.running(job)
    return site.api.get(f"/v1/allocation/{alloc['ID']}")["AllocatedResources"]["Shared"]["Ports"]


def write_project(site, **services):
    base = {
        "image": IMAGE,
        "command": ["sh", "-c", SERVE.replace("$", "$$")],
        "init": True,
        "restart": "always",
    }
    project = {"services": {name: base | fields for name, fields in services.items()}}
    (site.folder / "project/compose.yaml").write_text(yaml.dump(project))


def test_kubernetes_names_work_across_imports_and_nodes_without_host_ports(site):
    site.cli("import", "-apply", "k8s", "-", stdin=manifests("web", "h1"))
    site.cli(
        "import", "-apply", "k8s", "-", stdin=manifests("db", "h2", "StatefulSet", clusterIP="None")
    )
    for address in ("web", "web.default", "web.default.svc", "web.default.svc.cluster.local"):
        expect_page(site, "db", address, " 10.187.")
    for address in ("db:8080", "db-0.db:8080", "db-0.db.default.svc.cluster.local:8080"):
        expect_page(site, "web", address, "db-0 10.187.")
    expect_page(site, "web", "web", " 10.187.")
    assert not host_ports(site, "web")


@pytest.mark.parametrize("has_hash", [True, False])
def test_a_new_service_leaves_the_other_pods_running(site, has_hash):
    name = "hashed" if has_hash else "unhashed"
    words, text = ("import", "-apply", "-name", name, "k8s", "-"), manifests(name, "h1")
    site.cli(*words, stdin=text)
    if not has_hash:
        job = site.api.get(f"/v1/job/{name}")
        [group] = job["TaskGroups"]
        del job["Meta"][FRESH_CONTAINERS_KEY], group["Meta"][TEMPLATE_HASH_KEY]
        group["Meta"]["chart"], group["Networks"][0]["Hostname"] = "1", ""
        site.cli("job", "run", "-json", "-", stdin=json.dumps({"Job": job}))
    before = site.api.get(f"/v1/job/{name}")["Version"]
    site.cli(*words, stdin=f"{text}---\n{manifests(f'{name}-extra', 'h2')}")
    assert site.api.get(f"/v1/job/{name}")["Version"] == before
    expect_page(site, name, f"{name}-extra", f"{name}-extra-")
    site.cli("stack", "rm", name)


def test_an_existing_stack_joins_the_network_only_on_request_and_then_stays(site):
    text = manifests("old", "h2", type="LoadBalancer", ports=[{"port": 8099, "targetPort": 8080}])
    site.cli("import", "-out", "jobs", "k8s", "-", stdin=text)
    site.cli("job", "run", "jobs/old.nomad.hcl")
    assert "-cluster-network" in site.cli("import", "-apply", "k8s", "-", stdin=text)
    assert host_ports(site, "old")
    site.cli("import", "-apply", "-cluster-network", "k8s", "-", stdin=text)
    site.cli("import", "-apply", "k8s", "-", stdin=text)
    assert site.api.get("/v1/job/old")["Version"] == 1
    assert not host_ports(site, "old")


def test_a_new_swarm_stack_reaches_undeclared_ports_by_name(site):
    write_project(site, front={"mem_limit": "32m"}, back={"mem_limit": "32m", "hostname": "behind"})
    site.cli("stack", "deploy", "-c", "compose.yaml", "swarm")
    for address in ("back:8080", "tasks.back:8080"):
        expect_page(site, "swarm-front", address, "behind")


def test_port_53_shows_the_client_and_leaves_cluster_dns_working(site):
    on_h1 = {"deploy": {"placement": {"constraints": ["node.hostname==h1"]}}}
    dns = {
        "ports": ["53:8080"],
        "hostname": "resolver",
        "volumes": [f"{site.folder}/media/new:/tmp/w"],
    }
    write_project(site, dns=dns, **{f"idle{number}": on_h1 for number in range(6)})
    site.cli("up")
    for address in ("10.88.0.11", "10.88.0.12"):
        with socket.create_connection((address, 53), timeout=20) as connection:
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            assert b"resolver" in connection.makefile("rb").read()
    logs = ("alloc", "logs", "-stderr", "-job", "project-dns")
    wait(lambda: f"{CLIENT}]" in site.cli(*logs), "the client's address in the log")
    expect_page(site, "project-idle0", "dns:8080", "resolver")
    assert (site.folder / "media/new/index.html").read_text() == "resolver\n"


def test_a_udp_service_on_port_53_sees_its_client(site):
    echo = (
        "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('', 5353))\\n"
        "while peer := s.recvfrom(9)[1]: s.sendto(peer[0].encode(), peer)"
    )
    job = f"""job "echo" {{
      type = "system"
      constraint {{
        attribute = "${{node.unique.name}}"
        value     = "h1"
      }}
      group "echo" {{
        network {{
          mode = "bridge"
          port "dns" {{ to = 5353 }}
        }}
        service {{
          port = "dns"
          tags = ["nomadpy.client-address"]
          proxy {{
            port     = 53
            protocol = "udp"
            publish  = true
          }}
        }}
        task "echo" {{
          driver = "exec"
          config {{
            command = "/usr/bin/python3"
            args    = ["-c", "{echo}"]
          }}
        }}
      }}
    }}"""
    site.cli("job", "run", "-", stdin=job)

    def query():
        with socket.socket(type=socket.SOCK_DGRAM) as sock, contextlib.suppress(OSError):
            sock.settimeout(1)
            sock.sendto(b"?", (site.server.address, 53))
            return sock.recv(99).decode()

    assert wait(query, "a reply") == CLIENT


def test_a_refusal_prints_every_missing_grant_once(site):
    fields = {
        "volumes": ["/srv/photos:/p"],
        "cap_add": ["NET_ADMIN"],
        "security_opt": ["label=disable"],
    }
    write_project(site, a=fields, b=fields | {"logging": {"driver": "syslog"}})
    output = site.cli("up", "-name", "refused", status=1)
    assert (
        "refused cap=net_admin log-driver=syslog path=/srv/photos security-opt=label=disable\n"
        in output
    )
