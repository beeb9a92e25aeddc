"""Programs written for Consul, unmodified, against the built-in API of a development agent."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from nomadpy.demo.cluster import free_ports
from nomadpy.models.network.secret_tags import published_tags
from tests.support.consul.agents import NODE, ConsulClient, dev_agent
from tests.support.partners import partner
from tests.support.real_cluster import SECOND, group, job, shell
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def agent():
    with dev_agent() as running:
        yield running


def environment(agent):
    return {**os.environ, "CONSUL_HTTP_ADDR": agent.consul.address, "CHECKPOINT_DISABLE": "1"}


@contextlib.contextmanager
def running(agent, *command):
    with subprocess.Popen(command, env=environment(agent), start_new_session=True) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def consul(agent):
    """Runs the consul CLI, and returns its output."""

    def run(*words, code=0, stdin=None):
        done = subprocess.run(
            [partner("consul"), *words],
            env=environment(agent),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=90,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return (done.stdout + done.stderr).strip()

    return run


def wait_for(what, condition):
    return wait(condition, what, ignoring=OSError)


def web_job(name, version, *tags, count=1):
    """A job whose instances respond to every GET with `version`, once they have started slowly."""
    script = (
        f"mkdir www; echo -n {version} > www/index.html; echo up 1 > www/metrics.txt; sleep 1; "
        f"exec {sys.executable} -m http.server -b 127.0.0.1 -d www $NOMAD_PORT_http"
    )
    check = {"Type": "http", "Path": "/", "Interval": SECOND, "Timeout": SECOND}
    service = {"Name": name, "Provider": "consul", "PortLabel": "http", "Checks": [check]}
    web = group(
        shell(script),
        count=count,
        Networks=[{"DynamicPorts": [{"Label": "http"}]}],
        Services=[{**service, "Tags": list(tags), "Meta": {"version": version}}],
        Update={"MaxParallel": 1, "MinHealthyTime": 2 * SECOND, "HealthCheck": "checks"},
        ShutdownDelay=3 * SECOND,
    )
    return {"Job": job(name, web)}


def test_the_cli_reads_and_writes_keys(consul):
    consul("kv", "put", "-flags=7", "app/color", "blue")
    consul("kv", "put", "app/db/host name", "-", stdin="db.example.com")
    assert consul("kv", "get", "app/color") == "blue"
    assert consul("kv", "get", "-keys", "app/") == "app/color\napp/db/"
    details = dict(
        line.split() for line in consul("kv", "get", "-detailed", "app/color").split("\n")
    )
    assert details["Flags"] == "7"
    swap = ("kv", "put", "-cas", f"-modify-index={details['ModifyIndex']}", "app/color", "red")
    consul(*swap)
    assert "CAS failed" in consul(*swap, code=1)
    exported = consul("kv", "export", "app/")
    consul("kv", "delete", "-recurse", "app/")
    assert "No key exists" in consul("kv", "get", "app/color", code=1)
    consul("kv", "import", "-", stdin=exported)
    assert (
        consul("kv", "get", "-recurse", "app/") == "app/color:red\napp/db/host name:db.example.com"
    )


def test_the_cli_lists_and_registers_services(consul):
    consul("services", "register", "-name=billing", "-tag=v1", "-address=192.0.2.7", "-port=80")
    assert consul("catalog", "datacenters") == "dc1"
    assert ["billing", "v1"] in map(str.split, consul("catalog", "services", "-tags").split("\n"))
    assert "billing" in consul("catalog", "services", f"-node={NODE}").split()
    assert NODE in consul("catalog", "nodes", "-detailed", "-service=billing")
    assert consul("members").split("\n")[1].split()[::2][:2] == [NODE, "alive"]
    consul("maint", "-enable", "-service=billing", "-reason=upgrade")
    assert "upgrade" in consul("maint")
    consul("services", "deregister", "-id=billing")
    assert "billing" not in consul("catalog", "services")
    assert "401 (ACL support disabled)" in consul("acl", "token", "list", code=1)


@pytest.mark.parametrize("holders", [1, 2])
def test_the_cli_runs_commands_under_a_lock_or_a_semaphore(consul, tmp_path, holders):
    journal = tmp_path / "journal"
    script = f"echo 1 >> {journal}; sleep 1; echo -1 >> {journal}"
    with ThreadPoolExecutor(4) as pool:
        list(
            pool.map(lambda _: consul("lock", f"-n={holders}", f"lock{holders}", script), range(4))
        )
    steps = [int(step) for step in journal.read_text().split()]
    assert len(steps) == 8
    assert max(sum(steps[:end]) for end in range(8)) == holders


@pytest.mark.parametrize(
    ("watch", "path", "body", "expected"),
    [
        ("-type=key -key=w/a", "/v1/kv/w/a", "one", '"Value":"b25l"'),
        ("-type=keyprefix -prefix=p/", "/v1/kv/p/b", "two", '"Key":"p/b"'),
        ("-type=services", "/v1/agent/service/register", {"Name": "listed"}, '"listed"'),
        ("-type=service -service=w", "/v1/agent/service/register", {"Name": "w"}, '"Service":"w"'),
        ("-type=checks", "/v1/agent/check/register", {"Name": "disk", "TTL": "1h"}, '"disk"'),
        ("-type=nodes", "/v1/catalog/register", {"Node": "far", "Address": "192.0.2.1"}, '"far"'),
    ],
)
def test_the_cli_watches_for_changes(agent, tmp_path, watch, path, body, expected):
    seen = tmp_path / "seen"
    with running(agent, partner("consul"), "watch", *watch.split(), f"cat >> {seen}"):
        assert expected not in wait_for("the first call", seen.read_text)
        assert agent.consul.put(path, body).status == 200
        wait_for("the change", lambda: expected in seen.read_text())
    agent.consul.put("/v1/agent/check/deregister/disk")


TEMPLATE = """\
{{ key "site/title" }} {{ keyOrDefault "site/missing" "none" }} {{ keyExists "site/title" }}
{{ range ls "site" }}{{ .Key }}{{ end }} {{ range tree "site" }}{{ .Key }};{{ end }}
{{ datacenters }} {{ with node }}{{ .Node.Node }}{{ end }} {{ range nodes }}{{ if eq .Node "node1" }}up{{ end }}{{ end }}
{{ range services }}{{ if eq .Name "site" }}{{ .Tags }}{{ end }}{{ end }}
{{ range service "blue.site@dc1" }}{{ .Address }} {{ .ServiceMeta.version }} {{ .Status }}{{ end }}"""


def test_consul_template_follows_keys_and_services(agent, go_build, tmp_path):
    program = go_build("consul_template", "github.com/hashicorp/consul-template")
    page, source = tmp_path / "page", tmp_path / "page.tpl"
    source.write_text(TEMPLATE)
    agent.consul.put("/v1/kv/site/title", "Open")
    agent.consul.put("/v1/kv/site/db/port", "5432")
    keys = "none true\ntitle db/port;title;\n[dc1] node1 up\n"
    with running(agent, program, f"-template={source}:{page}"):
        wait_for("the page", lambda: page.read_text() == f"Open {keys}\n")
        agent.nomad.put("/v1/jobs", web_job("site", "v1", "blue"))
        wait_for("the service", lambda: page.read_text().endswith("[blue]\n127.0.0.1 v1 passing"))
        agent.consul.put("/v1/kv/site/title", "Closed")
        agent.nomad.delete("/v1/job/site")
        wait_for("the changes", lambda: page.read_text() == f"Closed {keys}\n")


def test_traefik_skips_a_service_whose_tags_are_redacted(agent):
    (port,) = free_ports(1)
    traefik = ConsulClient(port)
    command = (
        partner("traefik"),
        "--global.checknewversion=false",
        f"--entrypoints.web.address=127.0.0.1:{port}",
        f"--providers.consulcatalog.endpoint.address={agent.consul.address}",
        "--providers.consulcatalog.exposedbydefault=false",
        "--providers.consulcatalog.refreshinterval=1s",
    )

    def register(name, view):
        """The agent's own /v1/status/NAME is the backend."""
        tags = [
            "traefik.enable=true",
            f"traefik.http.routers.{name}.rule=Path(`/v1/status/{name}`)",
            f"traefik.http.routers.{name}.middlewares={name}",
            f"traefik.http.middlewares.{name}.headers.customrequestheaders.X-Key=hunter2",
        ]
        backend = {"Address": "127.0.0.1", "Port": int(agent.consul.address.rpartition(":")[2])}
        service = {"Name": name, "Tags": view(tags)} | backend
        assert agent.consul.put("/v1/agent/service/register", service).status == 200

    register("peers", published_tags)
    register("leader", list)
    try:
        with running(agent, *command):
            wait_for("the full tags", lambda: traefik.get("/v1/status/leader").status == 200)
            assert traefik.get("/v1/status/peers").status == 404
            register("peers", lambda tags: published_tags(tags)[:-1])
            wait_for("the placeholder", lambda: traefik.get("/v1/status/peers").status == 200)
    finally:
        for name in ("peers", "leader"):
            agent.consul.put(f"/v1/agent/service/deregister/{name}")


def test_traefik_loses_no_request_during_a_rolling_update(agent):
    (port,) = free_ports(1)
    traefik = ConsulClient(port)
    tags = ("traefik.enable=true", "traefik.http.routers.shop.rule=PathPrefix(`/`)")
    command = (
        partner("traefik"),
        "--global.checknewversion=false",
        f"--entrypoints.web.address=127.0.0.1:{port}",
        "--providers.providersthrottleduration=100ms",
        f"--providers.consulcatalog.endpoint.address={agent.consul.address}",
        "--providers.consulcatalog.exposedbydefault=false",
        # Only blocking queries can report the changes in time.
        "--providers.consulcatalog.watch=true",
        "--providers.consulcatalog.refreshinterval=1h",
    )

    def is_deployed(version):
        deployment = agent.nomad.get("/v1/job/shop/deployment") or {}
        return (deployment.get("JobVersion"), deployment.get("Status")) == (version, "successful")

    responses, done = [], threading.Event()

    def load():
        while not done.wait(0.02):
            response = traefik.get("/")
            responses.append((response.status, response.text))

    with running(agent, *command), ThreadPoolExecutor() as pool:
        agent.nomad.put("/v1/jobs", web_job("shop", "v1", *tags, count=3))
        wait_for("version 1", lambda: is_deployed(0) and traefik.get("/").text == "v1")
        loading = pool.submit(load)
        try:
            agent.nomad.put("/v1/jobs", web_job("shop", "v2", *tags, count=3))
            wait_for("version 2", lambda: is_deployed(1))
        finally:
            done.set()
        loading.result()
        assert set(responses) == {(200, "v1"), (200, "v2")}
        assert {traefik.get("/").text for _ in range(12)} == {"v2"}
        print(f"{len(responses)} requests")
        agent.nomad.delete("/v1/job/shop")
        wait_for("the route to go", lambda: traefik.get("/").status == 404)


def test_prometheus_discovers_and_scrapes_a_service(agent, tmp_path):
    (port,) = free_ports(1)
    scrape = {
        "job_name": "consul",
        "scrape_interval": "1s",
        "metrics_path": "/metrics.txt",
        "consul_sd_configs": [
            {"server": agent.consul.address, "tags": ["metrics"], "refresh_interval": "1s"}
        ],
        "relabel_configs": [
            {"source_labels": [f"__meta_consul_{name}"], "target_label": name}
            for name in ("dc", "node", "service", "service_metadata_version")
        ],
    }
    config = tmp_path / "prometheus.yml"
    config.write_text(json.dumps({"scrape_configs": [scrape]}))

    def targets():
        response = ConsulClient(port).get("/api/v1/targets")
        return response.json["data"]["activeTargets"] if response.status == 200 else []

    with running(
        agent,
        partner("prometheus"),
        f"--config.file={config}",
        f"--storage.tsdb.path={tmp_path}/data",
        f"--web.listen-address=127.0.0.1:{port}",
    ):
        agent.nomad.put("/v1/jobs", web_job("exporter", "v3", "metrics"))
        (target,) = wait_for("a scrape", lambda: [t for t in targets() if t["health"] == "up"])
        expected = {"dc": "dc1", "node": NODE, "service": "exporter"}
        assert target["labels"].items() >= {**expected, "service_metadata_version": "v3"}.items()
        agent.nomad.delete("/v1/job/exporter")
        wait_for("the target to go", lambda: not targets())
