"""The parts of the SDK that need no cluster."""

import inspect
import subprocess
import sys
from datetime import timedelta

import msgspec
import pytest

from nomadpy import sdk
from nomadpy.api_client.contexts import Context, save_context
from nomadpy.cli.files import job_file
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.local.job_check import check_job
from nomadpy.server.workloads.job_admission.admission import with_consul_provider
from tests.support.docs.doc_blocks import ROOT

TASK = sdk.task("t", ["/bin/true"])
GROUP = sdk.group("g", TASK)
EXAMPLES = sorted(
    [
        *ROOT.glob("docs/examples/*.hcl"),
        *ROOT.glob("docs/examples/*.yaml"),
        ROOT / "docs/spark/cluster.hcl",
    ]
)


def stored(job):
    """Return what servers with their own namespace, node pool and Consul would store."""
    fields = decode(msgspec.json.decode(msgspec.json.encode(job)), sdk.Job, path="Job")
    fields["NodePool"] = fields.get("NodePool") or "pool"
    return canonicalize(with_consul_provider(fields), namespace="team")


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.name)
def test_a_loaded_job_is_stored_as_if_the_cli_had_sent_it(path):
    from_cli, job = job_file.read(str(path)).job, sdk.load_job(path)
    assert stored(job) == stored(from_cli)
    assert sdk.validate(job) == check_job(from_cli)[1]


def test_constructors_have_the_defaults_of_a_job_file(tmp_path):
    text = """
    variable "args" { type = list(string) }
    job "web" {
      update {}
      group "g" {
        network {
          port "http" { to = 80 }
        }
        service {
          name = "web"
          provider = "nomad"
          port = "http"
          ingress { host_names = ["web.example"] }
          check {
            type = "tcp"
            interval = "5s"
            timeout = "2s"
          }
        }
        task "t" {
          driver = "docker"
          identity { file = true }
          config {
            image = "web:1"
            command = "serve"
            args = var.args
            ports = ["http"]
          }
        }
      }
    }"""
    (tmp_path / "web.hcl").write_text(text, encoding="utf-8-sig", newline="\r\n")
    args = ["${NOMAD_PORT_http}", '%{ü}"']
    task = sdk.task("t", ["serve", *args], image="web:1")
    service = sdk.service("web", port="http", host_names=["web.example"])
    job = sdk.job(
        "web", sdk.group("g", task, ports={"http": 80}, services=[service]), update=sdk.update()
    )
    assert stored(job) == stored(sdk.load_job(tmp_path / "web.hcl", variables={"args": args}))
    assert sdk.validate(job) == []


@pytest.mark.parametrize("kind", ["service", "batch", "system", "sysbatch"])
@pytest.mark.parametrize("retry", [True, False])
def test_every_job_type_is_valid_without_warnings(kind, retry):
    cron = "@daily" if "batch" in kind else ""
    assert sdk.validate(sdk.job("j", GROUP, type=kind, retry=retry, cron=cron)) == []


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda: sdk.task("t", "echo hi"), "list of strings"),
        (lambda: sdk.update(min_healthy_time=5), "timedelta"),
        (lambda: sdk.job("j", TASK), "sdk.group"),
        (lambda: sdk.job("j", GROUP, cron="@daily"), "batch"),
        (lambda: sdk.job("j", sdk.group("g", sdk.task("t", ["x"], env={"A": 1}))), "Env"),
        (lambda: sdk.job("j", sdk.group("g", sdk.task("t", ["x"], config={"argz": []}))), "argz"),
        (lambda: sdk.job("j", sdk.group("g", sdk.task("t"))), "command"),
        (
            lambda: sdk.job("j", sdk.group("g", TASK, services=[sdk.service("s", port="web")])),
            "web",
        ),
        (lambda: sdk.load_job("missing.hcl"), "no such file"),
        (lambda: "web.hcl", "load_job"),
        (lambda: sdk.Client(retry_for=timedelta(hours=1)), "twice"),
        (lambda: sdk.Client(context="missing"), "does not exist"),
        (lambda: sdk.Client(""), "empty"),
    ],
)
def test_mistakes_are_reported_locally(build, message):
    with pytest.raises(sdk.ValidationError, match=message):
        sdk.validate(build())


def test_a_context_token_never_reaches_another_address(monkeypatch):
    for name in ("NOMAD_ADDR", "NOMAD_TOKEN", "NOMAD_UNIX_ADDR"):
        monkeypatch.delenv(name, raising=False)
    save_context(Context("prod", "https://prod.example:4646", token="secret"), select=True)
    assert sdk.Client().settings.token == "secret"
    assert sdk.Client("http://other.example").settings.token == ""
    monkeypatch.setenv("NOMAD_ADDR", "http://other.example")
    assert sdk.Client().settings.token == ""
    assert sdk.AsyncClient(context="prod").settings.address == "https://prod.example:4646"


def test_both_clients_have_the_methods_that_the_manual_describes():
    def methods(client):
        members = inspect.getmembers(client, inspect.isfunction)
        return {name: inspect.signature(method) for name, method in members if name[0] != "_"}

    assert methods(sdk.AsyncClient) == methods(sdk.Client)
    page = "".join(
        (ROOT / "docs" / name).read_text() for name in ("how-to/python-sdk.md", "reference/sdk.md")
    )
    missing = [
        name for name in methods(sdk.Client) if f"`{name}" not in page and f".{name}(" not in page
    ]
    assert missing == ["close"]


def python(code):
    return subprocess.check_output([sys.executable, "-E", "-c", code], text=True, cwd=ROOT)


@pytest.mark.real_time
def test_importing_the_sdk_loads_no_daemon_code():
    modules = python("import sys, nomadpy.sdk; print(*sys.modules)").split()
    packages = {name.split(".")[1] for name in modules if name.startswith("nomadpy.")}
    assert packages <= {
        "sdk",
        "api_client",
        "models",
        "jobspec",
        "acl",
        "runtime",
        "hcl",
    }
    assert {"asyncio", "aiohttp", "pytest", "websockets"}.isdisjoint(modules)


@pytest.mark.real_time
@pytest.mark.long
def test_importing_the_sdk_takes_at_most_half_as_long_again_as_requests():
    code = "import time; start = time.process_time(); import {}; print(time.process_time() - start)"
    sdk_s, requests_s = (
        min(float(python(code.format(module))) for _ in range(7))
        for module in ("nomadpy.sdk", "requests")
    )
    print(f"nomadpy.sdk: {sdk_s:.3f}s, requests: {requests_s:.3f}s")
    assert sdk_s <= 1.5 * requests_s
