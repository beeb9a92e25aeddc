"""`migrate-from -move` from a real Nomad, under traffic.

The tasks write a ledger that neither cluster knows of: where each instance listens, and each scheduled run.
"""

import collections
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import threading
import urllib.request
import uuid
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from tests.compare.programs import NOMADPY, find_nomad
from tests.support.network_namespaces import own_network
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SECOND = 10**9
SCHEDULER = "/v1/operator/scheduler/configuration"
CONFIG = """
name      = "{side}"
data_dir  = "{root}/{side}"
bind_addr = "127.0.0.1"
disable_update_check = true
advertise {{
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}}
ports {{
  http = {port}6
  rpc  = {port}7
  serf = {port}8
}}
consul {{
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}}
acl {{
  enabled = true
}}
server {{
  enabled          = true
  bootstrap_expect = 1
}}
client {{
  enabled           = true
  network_interface = "lo"
  cpu_total_compute = 100000
  min_dynamic_port  = {port}00
  max_dynamic_port  = {port}99
  meta {{
    side = "{side}"
  }}
  options = {{
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"     = "raw_exec"
  }}
}}
plugin "raw_exec" {{
  config {{
    enabled = true
  }}
}}
"""
CRASHING_CLI = """
import os, re, sys
from nomadpy.api_client.client import Client
from nomadpy.cli.main import main

def raw(self, method, path, send=Client.raw, **options):
    response = send(self, method, path, **options)
    if method != "GET" and not re.search("/(plan|lock|validate/job)$", path):
        print("crashed after", method, path, flush=True)
        os._exit(9)
    return response

Client.raw = raw
sys.exit(main(sys.argv[1:]))
"""
"""Dies after its first write, so that repeating it interrupts a move at every step."""


class Site:
    def __init__(self, root):
        self.root = root
        self.old, self.new = (self._client(port) for port in (4646, 3646))
        self.secrets = {self.old.settings.token, self.new.settings.token, "hunter2"}

    @staticmethod
    def _client(port):
        address, token = f"http://127.0.0.1:{port}", str(uuid.uuid4())
        bootstrap = Client(Settings(address=address))
        body = {"BootstrapSecret": token}
        wait(lambda: bootstrap.put("/v1/acl/bootstrap", body), address, 120, ignoring=CliError)
        client = Client(Settings(address=address, token=token))
        wait(lambda: [n for n in client.get("/v1/nodes") if n["Status"] == "ready"], "a node", 120)
        return client

    def migrate(self, *words, program=NOMADPY):
        environment = {
            "NOMAD_ADDR": self.new.settings.address,
            "NOMAD_TOKEN": self.new.settings.token,
            "NOMAD_SOURCE_TOKEN": self.old.settings.token,
        }
        done = subprocess.run(
            [*program, "migrate-from", *words, self.old.settings.address],
            env=os.environ | environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=300,
        )
        print("$ migrate-from", *words, f"\n{done.stdout}")
        logs = done.stdout + (self.root / "new.log").read_text()
        assert not [secret for secret in self.secrets if secret in logs]
        return done

    def move(self, job_id, *flags, is_interrupted):
        """Return the exit code, and how often the command crashed."""
        words = ["-move", job_id, "-overlap=2s", "-timeout=60s", *flags]
        crashes = 0
        while is_interrupted:
            done = self.migrate(
                *words, "-ignore-lock", program=[sys.executable, "-c", CRASHING_CLI]
            )
            assert done.returncode == 9
            crashes += 1
            if "crashed after DELETE /v1/var/" in done.stdout:
                return 2 if "Going back" in done.stdout else 0, crashes
        return self.migrate(*words).returncode, crashes

    def submit(self, job_id, script, group=None, task=None, **fields):
        task = {
            "Name": "task",
            "Driver": "raw_exec",
            "Config": {"command": "/bin/sh", "args": ["-c", script]},
            "Env": {"SIDE": "${meta.side}", "LEDGER": str(self.root / f"{job_id}.ledger")},
            "Resources": {"CPU": 20, "MemoryMB": 32},
            **(task or {}),
        }
        group = {
            "Name": "group",
            "Tasks": [task],
            "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
            "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
            **(group or {}),
        }
        (self.root / f"{job_id}.ledger").touch()
        self.old.put("/v1/jobs", {"Job": {"ID": job_id, "TaskGroups": [group], **fields}})

    def ledger(self, job_id):
        return [line.split() for line in (self.root / f"{job_id}.ledger").read_text().splitlines()]

    def started_sides(self, job_id):
        sides = {"old": self.old, "new": self.new}
        return [side for side, api in sides.items() if not api.get(f"/v1/job/{job_id}")["Stop"]]


@pytest.fixture(scope="module")
def site():
    programs = {"old": ([find_nomad()], 464), "new": (NOMADPY, 364)}
    root = Path(tempfile.mkdtemp(prefix="nomadpy-move-"))
    root.chmod(0o755)
    with own_network(), contextlib.ExitStack() as cleanup:
        cleanup.callback(remove_folder, root)
        cleanup.callback(end_processes_of, root)
        for side, (program, port) in programs.items():
            (root / f"{side}.hcl").write_text(CONFIG.format(root=root, side=side, port=port))
            agent = subprocess.Popen(
                [*program, "agent", "-log-level=debug", "-config", root / f"{side}.hcl"],
                env={name: value for name, value in os.environ.items() if name != "AWS_CA_BUNDLE"},
                stdout=cleanup.enter_context((root / f"{side}.log").open("w")),
                stderr=subprocess.STDOUT,
            )
            cleanup.callback(agent.wait)
            cleanup.callback(agent.terminate)
        site = Site(root)
        yield site
        for api in (site.old, site.new):
            for job in api.get("/v1/jobs"):
                api.delete(f"/v1/job/{job['ID']}")
            wait(lambda api=api: all(j["Status"] == "dead" for j in api.get("/v1/jobs")), "the end")


def submit_service(site, job_id, prelude=""):
    """Run a web server whose page comes from a variable that only a policy lets it read."""
    site.old.put(f"/v1/var/shared/{job_id}", {"Items": {"password": "hunter2"}})
    rules = f'namespace "default" {{ variables {{ path "shared/{job_id}" {{ capabilities = ["read"] }} }} }}'
    policy = {"Name": job_id, "Rules": rules, "JobACL": {"Namespace": "default", "JobID": job_id}}
    site.old.put(f"/v1/acl/policy/{job_id}", policy)
    page = f'{{{{ with nomadVar "shared/{job_id}" }}}}{{{{ .password }}}}{{{{ end }}}}'
    check = {"Type": "http", "Path": "/", "Interval": SECOND, "Timeout": SECOND}
    site.submit(
        job_id,
        f"{prelude}sleep 1; echo $SIDE $NOMAD_PORT_http >> $LEDGER; "
        "exec busybox httpd -f -p $NOMAD_PORT_http -h local",
        group={
            "Networks": [{"DynamicPorts": [{"Label": "http"}]}],
            "Services": [
                {"Name": job_id, "Provider": "nomad", "PortLabel": "http", "Checks": [check]}
            ],
            "Update": {"MinHealthyTime": SECOND},
            "Scaling": {"Min": 1, "Max": 3, "Enabled": True},
        },
        task={"Templates": [{"DestPath": "local/index.html", "EmbeddedTmpl": page}]},
    )
    wait(lambda: serving_sides(site, job_id), f"{job_id} to serve", 120)


def serving_sides(site, job_id):
    """Ask the oldest instance first, so that a handover during the requests cannot look like an outage."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    sides = []
    for side, port in site.ledger(job_id):
        with (
            contextlib.suppress(OSError),
            opener.open(f"http://127.0.0.1:{port}", timeout=10) as page,
        ):
            sides += [side] if page.read() == b"hunter2" else []
    return tuple(sides)


@contextlib.contextmanager
def traffic(site, job_id):
    """Count the requests by the sides that answered them."""
    answers, done = collections.Counter(), threading.Event()

    def send():
        while not done.wait(0.05):
            answers[serving_sides(site, job_id)] += 1

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield answers
    finally:
        done.set()
        thread.join()
        print("answers:", answers)


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_service_moves_without_an_outage(site, is_interrupted):
    job_id = f"web-{is_interrupted}".lower()
    submit_service(site, job_id)
    assert "not permitted" not in site.migrate("-dry-run").stdout
    with traffic(site, job_id) as answers:
        status, crashes = site.move(job_id, is_interrupted=is_interrupted)
        wait(lambda: answers["new",], "only the new instance to answer", 60)
        again = site.migrate("-move", job_id, "-ignore-lock")
    assert (status, crashes >= 6, again.returncode) == (0, is_interrupted, 0)
    assert set(answers) == {("old",), ("old", "new"), ("new",)}
    assert [side for side, _ in site.ledger(job_id)] == ["old", "new"]
    assert site.new.get(f"/v1/job/{job_id}")["TaskGroups"][0]["Scaling"]["Enabled"]
    assert site.migrate("-dry-run", "-only=job").returncode == 0


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_service_that_fails_here_never_stops_in_the_source(site, is_interrupted):
    job_id = f"broken-{is_interrupted}".lower()
    fix = site.root / f"{job_id}.fixed"
    submit_service(site, job_id, f"test $SIDE = old -o -e {fix} || exit 1; ")
    with traffic(site, job_id) as answers:
        assert site.move(job_id, is_interrupted=is_interrupted)[0] == 2
    assert (set(answers), site.started_sides(job_id)) == ({("old",)}, ["old"])
    fix.touch()
    with traffic(site, job_id) as answers:
        assert site.move(job_id, "-ignore-lock", is_interrupted=False)[0] == 0
    assert (answers[()], site.started_sides(job_id)) == (0, ["new"])


@pytest.mark.parametrize(("exit_code", "last_side"), [(0, "new"), (1, "old")])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_no_scheduled_run_repeats_or_overlaps(site, is_interrupted, exit_code, last_side):
    job_id = f"report-{is_interrupted}-{exit_code}".lower()
    script = (
        "echo $SIDE start $NOMAD_JOB_ID >> $LEDGER; sleep 1; echo $SIDE end $NOMAD_JOB_ID >> $LEDGER; "
        f"test $SIDE = old || exit {exit_code}"
    )
    schedule = {
        "Enabled": True,
        "SpecType": "cron",
        "Spec": "*/2 * * * * * *",
        "ProhibitOverlap": True,
    }
    site.submit(job_id, script, Type="batch", Periodic=schedule)
    wait(lambda: site.ledger(job_id), "the first run", 120)
    assert site.move(job_id, is_interrupted=is_interrupted)[0] == 2 * exit_code
    count = len(site.ledger(job_id))
    wait(
        lambda: [last_side, "end"] in [row[:2] for row in site.ledger(job_id)[count:]], "a run", 60
    )
    rows = site.ledger(job_id)
    print(rows)
    launches = [launch for _, event, launch in rows if event == "start"]
    assert len(set(launches)) == len(launches)
    assert {side for side, _, _ in rows} == {"old", "new"}
    assert all(start[::2] == end[::2] for start, end in zip(rows[::2], rows[1::2], strict=False))
    assert site.started_sides(job_id) == [last_side]
    getattr(site, last_side).delete(f"/v1/job/{job_id}")


def test_a_singleton_that_fails_here_starts_again_in_the_source(site):
    script = (
        "echo $SIDE start >> $LEDGER; test $SIDE = old || exit 1; "
        "trap 'sleep 2; echo $SIDE end >> $LEDGER; exit' INT TERM; sleep 600 & wait"
    )
    site.submit("singleton", script, group={"Scaling": {"Min": 1, "Max": 1, "Enabled": True}})
    wait(lambda: site.ledger("singleton"), "the first instance", 120)
    assert site.move("singleton", "-stop-first", is_interrupted=True)[0] == 2
    wait(lambda: len(site.ledger("singleton")) == 4, "the restart", 60)
    events = [" ".join(row) for row in site.ledger("singleton")]
    assert events == ["old start", "old end", "new start", "old start"]
    assert site.old.get("/v1/job/singleton")["TaskGroups"][0]["Scaling"]["Enabled"]


def test_a_job_that_needs_memory_max_moves_only_with_the_scheduler_configuration(site):
    config = site.old.get(SCHEDULER)["SchedulerConfig"]
    site.old.put(SCHEDULER, config | {"MemoryOversubscriptionEnabled": True})
    site.new.put(SCHEDULER, config | {"MemoryOversubscriptionEnabled": False})
    resources = {"CPU": 20, "MemoryMB": 32, "MemoryMaxMB": 256}
    update = {"MinHealthyTime": SECOND}
    site.submit("cache", "exec sleep 600", group={"Update": update}, task={"Resources": resources})
    assert "is killed above 32 MiB" in site.migrate("-dry-run").stdout
    assert "memory_max" not in site.migrate("-dry-run", "-scheduler-config").stdout
    assert site.move("cache", is_interrupted=False)[0] == 1
    assert site.move("cache", "-scheduler-config", is_interrupted=False)[0] == 0
    [alloc] = site.new.get("/v1/job/cache/allocations", {"resources": True})
    allocated = site.new.get(f"/v1/allocation/{alloc['ID']}")["AllocatedResources"]
    assert allocated["Tasks"]["task"]["Memory"]["MemoryMaxMB"] == 256


def test_tokens_and_logins_are_copied_once(site):
    site.old.put("/v1/acl/policy/ci", {"Name": "ci", "Rules": 'namespace "*" { policy = "read" }'})
    site.old.put("/v1/acl/role", {"Name": "pipelines", "Policies": [{"Name": "ci"}]})
    links = [{"Policies": ["ci"]}, {"Roles": [{"Name": "pipelines"}], "ExpirationTTL": "1h"}]
    tokens = [site.old.put("/v1/acl/token", {"Type": "client", **link}) for link in links]
    site.secrets.update(token["SecretID"] for token in tokens)
    public_key = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = public_key.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    configs = {
        "JWT": {"JWTValidationPubKeys": [pem.decode()], "ClockSkewLeeway": "90s"},
        "OIDC": {
            "OIDCDiscoveryURL": "https://127.0.0.1:1",
            "OIDCClientID": "nomad",
            "OIDCClientSecret": "hunter2",
            "AllowedRedirectURIs": ["http://localhost:4649/oidc/callback"],
        },
    }
    for kind, config in configs.items():
        method = {"Name": kind, "Type": kind, "TokenLocality": "local", "MaxTokenTTL": "1h"}
        site.old.put("/v1/acl/auth-method", method | {"Config": config})
        rule = {"AuthMethod": kind, "BindType": "role", "BindName": "pipelines"}
        site.old.put("/v1/acl/binding-rule", rule)
    words = ["-json", "-tokens", "-only=policy,role,token,auth-method,binding-rule"]
    dry, first, second = (site.migrate(*words, *flags) for flags in (["-dry-run"], [], []))
    assert (dry.returncode, first.returncode, second.returncode) == (0, 0, 0)
    assert json.loads(dry.stdout)["Objects"] == json.loads(first.stdout)["Objects"]
    assert "set its OIDCClientSecret" in first.stdout
    assert {row["Result"] for row in json.loads(second.stdout)["Objects"]} == {
        "unchanged",
        "skipped",
    }
    assert len(site.new.get("/v1/acl/binding-rules")) == 2
    for token in tokens:
        pipeline = Client(site.new.settings._replace(token=token["SecretID"]))
        assert pipeline.raw("GET", "/v1/jobs").status == 200
        assert pipeline.raw("GET", "/v1/nodes").status == 403
        expires = pipeline.get("/v1/acl/token/self").get("ExpirationTime")
        assert bool(expires) == bool(token.get("ExpirationTime"))
