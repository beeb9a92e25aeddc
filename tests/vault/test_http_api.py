"""Tasks that call the built-in Vault's HTTP API, on a real agent with ACLs."""

import json
import os
import random
import shutil
import socket
import subprocess
from urllib.parse import urlsplit

import pytest

from nomadpy.jobspec.vault_paths import escape, to_items
from tests.support.network_namespaces import own_network
from tests.support.partners import partner, python_partner
from tests.support.vault.api_recording import DATA, FILE, SECRETS, exchanges
from tests.support.vault.real_agent import RealAgent, job
from tests.support.vault.real_vault import send

pytestmark = pytest.mark.real_time

BRIDGE = f"npv{os.getpid()}"
CONFIG = f"""
client {{
  bridge_network_name = "{BRIDGE}"
}}
audit {{
  enabled = true
}}
vault {{
  builtin = true
  mount "old" {{
    version = 1
  }}
}}
"""
RULES = 'namespace "*" { variables { path "vault/*/app/*" { capabilities = ["read"] } } }'
SAVE = 'echo "$VAULT_ADDR,$VAULT_TOKEN" > secrets/env'
# These describe Vault's own plugins, build and replication.
OMITTED = """
    active_time build_date clock_skew_ms cluster_id deprecation_status echo_duration_ms enterprise external_entropy_access
    last_updated_by leader_cluster_address mfa_requirement migration performance_standby performance_standby_last_remote_wal
    plugin_version recovery_seal replication_primary_canary_age_ms running_plugin_version running_sha256 uuid
""".split()
HVAC = """
import hvac, json
client = hvac.Client()
kv = client.secrets.kv
assert client.is_authenticated() and not client.sys.is_sealed() and client.sys.read_health_status().ok
assert client.auth.token.renew_self(increment="1h")["auth"]["renewable"]
assert client.sys.retrieve_mount_option("secret", "version") == "2"
for error, call in (
    (hvac.exceptions.Forbidden, lambda: kv.v1.read_secret("private", "old")),
    (hvac.exceptions.InvalidPath, lambda: kv.v2.read_secret("app/missing")),
    (hvac.exceptions.InvalidRequest, lambda: kv.v2.create_or_update_secret("app/db", {"a": "b"})),
):
    try:
        raise SystemExit(call())
    except error:
        pass
secrets = [kv.v2.read_secret("app/db")["data"], kv.v1.read_secret("app/a b.c", "old"), kv.v2.list_secrets("app")]
print(json.dumps([secret["data"] for secret in secrets]))
"""


class App:
    """A running task, and the address and token in its environment."""

    def __init__(self, agent, name, templates=None, **fields):
        self.task = agent.run(job(name, templates or {}, script=SAVE, **fields))
        saved = self.task.until(lambda: self.task.file("env"), "its environment")
        self.address, self.token = saved.strip().split(",")

    def send(self, path, method="GET", token=None):
        headers = {"Authorization": f"Bearer {token or self.token}"}
        return send(f"{self.address}/v1/{path}", method, None, headers)

    def is_listening(self):
        with socket.socket() as sock:
            return sock.connect_ex(("127.0.0.1", urlsplit(self.address).port)) == 0

    def run(self, *command):
        env = {"VAULT_ADDR": self.address, "VAULT_TOKEN": self.token, "HOME": self.task.folder}
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=120)
        return done.stdout or done.stderr


@pytest.fixture(scope="module")
def agent():
    with own_network(), RealAgent(CONFIG) as running:
        for path in (f"{mount}/{name}" for mount in ("secret", "old") for name in SECRETS):
            running.api.put(f"/v1/var/vault/{escape(path)}", {"Items": to_items(DATA)})
        for name in ("app", "bridged"):
            policy = {
                "Name": name,
                "Rules": RULES,
                "JobACL": {"Namespace": "default", "JobID": name},
            }
            running.api.put(f"/v1/acl/policy/{name}", policy)
        yield running
    shutil.rmtree(f"/var/lib/cni/networks/{BRIDGE}", ignore_errors=True)


@pytest.fixture(scope="module")
def app(agent):
    return App(agent, "app", {"rendered": '{{ env "VAULT_ADDR" }},{{ env "VAULT_TOKEN" }}\n'})


def comparable(value):
    if not isinstance(value, dict):
        return value
    return {key: comparable(item) for key, item in value.items() if key not in OMITTED}


def test_responses_match_those_of_a_real_vault(app):
    assert comparable(exchanges(app.address, app.token)) == comparable(json.loads(FILE.read_text()))
    app.task.until_event('cannot read variable "vault/secret/private"')


def test_the_token_is_in_the_file_and_templates_but_in_no_log(agent, app):
    assert app.task.file("vault_token") == app.token
    assert app.task.file("rendered") == app.task.file("env")
    assert app.send("old/app/sub/key")[0] == 200
    audit = next(agent.folder.glob("data/audit/*")).read_text()
    assert app.task.alloc_id in next(
        line for line in audit.splitlines() if "/v1/old/app/sub" in line
    )
    visible = audit + agent.log + str(agent.api.get("/v1/allocations"))
    assert app.token not in visible
    assert DATA["password"] not in visible


@pytest.mark.parametrize(
    ("method", "path", "advice"),
    [
        ("POST", "secret/data/app/db", "nomadpy var set"),
        ("DELETE", "old/app/db", "nomadpy var set"),
        ("GET", "secret/data/app/db?version=1", "omit `version`"),
        ("GET", "database/creds/app", "set enabled = true"),
        ("POST", "auth/token/create", "set enabled = true"),
        ("POST", "auth/approle/login", "VAULT_TOKEN"),
    ],
)
def test_other_routes_name_the_alternative(app, method, path, advice):
    status, text = app.send(path, method)
    assert status == 400
    assert advice in json.loads(text)["errors"][0]


def test_malformed_paths_get_client_errors(app):
    choose = random.Random(1)
    parts = ["", "..", "%2F", "%00", "%ff", "%0A", "%", "~", "*", "data", "private", "x" * 200]
    for _ in range(150):
        start = choose.choice(["", "old/", "old/app/x", "secret/", "secret/data/app/"])
        path = start + "/".join([*choose.choices(parts, k=2), choose.choice(parts[3:9])])
        status, text = app.send(path, choose.choice(["GET", "LIST"]))
        assert status in (400, 403, 404), (path, text)


def test_a_token_has_only_its_own_tasks_permissions_until_the_task_stops(agent, app):
    agent.api.put("/v1/namespace/other", {"Name": "other"})
    other = App(agent, "app", namespace="other", Vault={"Env": False})
    assert other.token == ""
    other.token = other.task.file("vault_token")
    assert list(json.loads(app.send("sys/mounts")[1])["data"]) == ["old/", "secret/"]
    assert list(json.loads(other.send("sys/mounts")[1])["data"]) == ["old/"]
    assert other.send("old/app/db")[0] == app.send("old/app/db", token=other.token)[0] == 403
    agent.api.delete("/v1/job/app", namespace="other")
    other.task.until(lambda: not other.is_listening(), "the listener to close")


def test_a_task_with_its_own_vault_gets_no_token(agent):
    own = App(agent, "own", Env={"VAULT_ADDR": "https://vault.example.com"})
    assert (own.address, own.token) == ("https://vault.example.com", "")
    assert own.task.file("vault_token") is None


def test_the_address_and_token_survive_an_agent_restart_on_both_networks(agent, app):
    read = 'curl -sf -H "X-Vault-Token: $VAULT_TOKEN" -o secrets/read $VAULT_ADDR/v1/old/app/db'
    spec = job("bridged", {}, script=f"while sleep 0.2; do [ -e secrets/read ] || {read}; done")
    spec["TaskGroups"][0]["Networks"] = [{"Mode": "bridge"}]
    bridged = agent.run(spec)
    bridged.until(lambda: "hush" in (bridged.file("read") or ""), "a read")
    agent.restart()
    (bridged.folder / "secrets/read").unlink()
    bridged.until(lambda: "hush" in (bridged.file("read") or ""), "another read")
    app.task.until(lambda: app.is_listening() and app.send("old/app/db")[0] == 200, "a read")
    assert app.task.state["Restarts"] == bridged.state["Restarts"] == 0
    agent.api.delete("/v1/job/bridged")
    bridged.until(lambda: not os.path.exists(f"/run/nomadpy/network/{bridged.alloc_id}"), "cleanup")


@pytest.mark.long
def test_the_vault_command_reads_secrets(app):
    for words, expected in (
        ("kv get -field=password secret/app/db", "hush"),
        ("kv get -mount=old app/db", "hush"),
        ("kv list secret", "app/"),
        ("kv metadata get secret/app/db", "== Version"),
        ("kv put secret/app/db a=b", "nomadpy var set"),
        ("secrets list", "kv_secret"),
        ("token lookup", "app-t"),
        ("token renew", "token_duration"),
        ("status", "Sealed"),
    ):
        assert expected in app.run(partner("vault"), *words.split()), words


@pytest.mark.long
def test_hvac_reads_secrets(app):
    python = python_partner("hvac", "hvac>=2.4,<3").with_name("python")
    output = app.run(python, "-c", HVAC)
    assert output.startswith("["), output
    assert json.loads(output) == [DATA, DATA, {"keys": ["a b.c", "db", "sub/"]}]
