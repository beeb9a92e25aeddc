"""Real agents with a real Vault and PostgreSQL."""

import gzip
import json
import tarfile
import time
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from tests.support.vault import comparison
from tests.support.vault.real_agent import RealAgent, job, vault_block
from tests.support.vault.real_vault import Postgres, RealVault
from tests.support.vault.vault_world import RECORDED

pytestmark = [pytest.mark.real_time, pytest.mark.long]


def reading(path):
    return f'{{{{ with secret "{path}" }}}}{{{{ .Data.data.password }}}}{{{{ end }}}}'


@pytest.fixture
def vault(tmp_path):
    with RealVault(tmp_path) as running:
        yield running


@pytest.fixture
def agent(vault):
    with RealAgent(vault_block(vault.address)) as running:
        yield running


@pytest.fixture
def postgres():
    with Postgres() as running:
        yield running


def stable(files):
    return {name: files[name] for name in (*comparison.STABLE_TEMPLATES, "env")}


def test_nomad_still_writes_the_recorded_files():
    assert stable(comparison.record()["files"]) == stable(RECORDED["files"])


def test_nomadpy_writes_the_same_files_as_nomad(vault, postgres):
    with RealAgent(vault_block(vault.address), poll="5m") as agent:
        files = comparison.rendered_files(agent, vault, postgres)
    assert stable(files) == stable(RECORDED["files"])
    assert files["token"] == files["vault_token"]


def test_secrets_stay_valid_through_rotations_an_agent_restart_and_an_outage(
    vault, agent, postgres
):
    agent.cli("setup", "vault", "-y", **vault.environment)
    vault.add_role("app", ["secret/*", "pki/*", "database/*"], token_period="90s")
    vault.add_pki()
    vault.add_database(postgres, ttl="40s", max_ttl="50s")
    vault.put("app", password="hush-1")
    templates = {
        "kv": reading("secret/app"),
        "user": '{{ with secret "database/creds/app" }}{{ .Data.username }} {{ .Data.password }}{{ end }}',
        "pem": '{{ with pkiCert "pki/issue/web" "common_name=a.example.test" "ttl=60s" }}{{ .Cert }}{{ .Key }}{{ end }}',
    }
    script = 'echo "$VAULT_TOKEN $(cat secrets/user)" >> secrets/starts'
    task = agent.run(job("app", templates, script=script, Vault={"Role": "app"})).until_running()
    users, certificates = {}, {}

    def starts():
        return [line.split() for line in (task.file("starts") or "").splitlines()]

    def check():
        """The files and what the running process read at its start are valid right now."""
        pem = task.file("pem").encode()
        certificate = x509.load_pem_x509_certificate(pem)
        assert certificate.not_valid_after_utc > datetime.now(UTC)
        assert load_pem_private_key(pem, None).public_key() == certificate.public_key()
        _, user, password = starts()[-1]
        assert postgres.accepts(user, password), task.events()
        users[user], certificates[certificate.serial_number] = password, pem
        return True

    task.until(starts, "the task's script")
    vault.put("app", password="hush-2")
    task.until(lambda: check() and task.file("kv") == "hush-2", "the changed secret")
    task.until(lambda: check() and len(users) == 2, "the first rotation")

    before = starts()
    agent.restart()
    check()
    assert starts()[-1] == before[-1]
    task.until(lambda: check() and len(users) == 3, "the second rotation")

    before = starts()
    vault.kill()
    waiting = agent.run(job("new", {"kv": reading("secret/app")}, Vault={"Role": "app"}))
    waiting.until_event("Waiting for a Vault token: cannot reach Vault")
    task.until_event("Vault is unavailable")
    assert (task.state["State"], starts()) == ("running", before)
    vault.start()
    task.until(lambda: check() and len(users) == 4, "a rotation after the outage")
    assert waiting.until_running().file("kv") == "hush-2"
    assert len(certificates) >= 2
    (token,) = {start[0] for start in starts()}

    vault.seal()
    agent.run(job("sealed", {})).until_event("Waiting for a Vault token: Vault is sealed")
    key = task.file("pem").splitlines()[-3]
    assert leaks(agent, "app", ["hush-", token, key, *users.values()]) == []


def leaks(agent, name, secrets):
    """Return where any of the secrets appears: in logs, events, plans, the API, the debug bundle or the agent's files."""
    spec = agent.api.get(f"/v1/job/{name}")
    agent.cli(
        "operator", "debug", "-duration=2s", "-interval=1s", "-event-topic=*", "-event-index=1"
    )
    places = {
        "log": agent.log,
        "plan": agent.api.put(
            f"/v1/job/{name}/plan", {"Job": spec | {"Priority": 7}, "Diff": True}
        ),
        **{path: agent.api.get(path) for path in ("/v1/allocations", "/v1/agent/self")},
    }
    (bundle,) = agent.folder.glob("*debug*.tar.gz")
    with tarfile.open(bundle) as archive:
        places |= {
            member.name: archive.extractfile(member).read() for member in archive if member.isfile()
        }
    assert any(
        "event" in location and b"Vault is sealed" in text for location, text in places.items()
    )
    for file in (agent.folder / "data").rglob("*"):
        if file.is_file() and "secrets" not in file.parts:
            places[str(file)] = file.read_bytes()
    return [
        location
        for location, text in places.items()
        if any(secret in str(text) for secret in secrets)
    ]


def test_the_default_role_lets_a_job_read_only_its_own_secrets(vault, agent):
    assert "was not changed" in agent.cli("setup", "vault", status=1, **vault.environment)
    unreachable = f"-jwks-url={agent.address}/nothing"
    output = agent.cli("setup", "vault", "-y", unreachable, status=1, **vault.environment)
    assert "cannot fetch the cluster's public keys" in output
    assert agent.cli("setup", "vault", "-y", **vault.environment).count(" created") == 3
    assert agent.cli("setup", "vault", "-y", **vault.environment).count("already exists") == 3
    assert "No jobs are missing" in agent.cli("setup", "vault", "-check")

    agent.api.put("/v1/namespace/other", {"Name": "other"})
    jobs = ["default/web", "other/web", "default/api"]
    tokens = {}
    for path in jobs:
        namespace, name = path.split("/")
        vault.put(f"{path}/db", password=f"hush of {path}")
        spec = job(name, {"kv": reading(f"secret/data/{path}/db")}, namespace=namespace)
        task = agent.run(spec).until_running()
        assert task.file("kv") == f"hush of {path}"
        tokens[path] = task.file("vault_token")
    for reader, token in tokens.items():
        status = {
            path: vault.send("GET", f"secret/data/{path}/db", token=token)[0] for path in jobs
        }
        assert status == {path: 200 if path == reader else 403 for path in jobs}
    spy = agent.run(job("spy", {"kv": reading("secret/default/web/db")}))
    spy.until_event("403: permission denied")

    agent.cli("setup", "vault", "-destroy", "-y", **vault.environment)
    assert vault.send("GET", "auth/token/lookup-self", token=tokens["default/web"])[0] == 403


def test_a_snapshot_needs_the_transit_key_and_survives_its_rotation(vault):
    vault.write("sys/mounts/transit", type="transit")
    vault.write("transit/keys/cluster")
    vault.write(
        "sys/policies/acl/k", policy='path "transit/hmac/cluster" { capabilities = ["update"] }'
    )
    token = vault.write("auth/token/create", policies=["k"], period="20s")["auth"]["client_token"]
    created = time.monotonic()
    settings = f'address = "{vault.address}"\ntoken = "{token}"\nmount_path = "transit/"\nkey_name = "cluster"'

    def block(extra):
        return f'keyring "transit" {{\n{settings}\n{extra}\n}}\n'

    def verify(status):
        agent.cli("operator", "snapshot", "save", "now.snap")
        return agent.cli("operator", "snapshot", "verify", "now.snap", status=status)

    with RealAgent(block("active = true")) as agent:
        agent.cli("var", "put", "app", "password=hush")
        assert "Vault transit key" in verify(1)
        with_config = ("operator", "snapshot", "verify", f"-config={agent.config_file}", "now.snap")
        assert "usable" in agent.cli(*with_config)
        assert token.encode() not in gzip.decompress((agent.folder / "now.snap").read_bytes())

        vault.write("transit/keys/cluster/rotate")
        agent.config = block("active = true\nkey_version = 2")
        agent.restart()
        assert "root key wrapped" in agent.log
        vault.write("transit/keys/cluster/config", min_encryption_version=2)
        time.sleep(
            max(created + 25 - time.monotonic(), 0)
        )  # The token expires unless it is renewed.
        agent.restart()
        vault.seal()
        assert agent.api.get("/v1/var/app")["Items"] == {"password": "hush"}
        assert token not in agent.log + json.dumps(agent.api.get("/v1/agent/self"))

        agent.kill()
        agent.launch()
        assert agent.process.wait(60) == 1
        assert "Vault is sealed" in agent.log


def test_migrated_jobs_read_copied_secrets_once_the_proposed_policy_is_applied(vault):
    with (
        RealAgent(vault_block(vault.address), program=[comparison.find_nomad()]) as nomad,
        RealAgent('vault {\n builtin = true\n mount "old" {\n version = 1\n}\n}') as agent,
    ):
        nomad.cli("setup", "vault", "-y", **vault.environment)
        vault.put("default/web/db.conf", password="hush-web", port=5432)
        vault.put("default/api/db", password="hush-api")
        vault.write("old/app", password="hush-old")
        text = '{{ with secret "secret/default/web/db.conf" }}{{ .Data.data | toJSON }}{{ end }}'
        before = nomad.run(job("web", {"kv": text})).until_running().file("kv")

        environment = vault.environment | {"NOMAD_SOURCE_TOKEN": nomad.api.token}
        command = ("migrate-from", "-vault", "-json", nomad.address)
        agent.cli(*command[:1], "-dry-run", *command[1:], **environment)
        assert agent.api.get("/v1/vars") == []
        report = agent.cli(*command, **environment)
        assert "hush" not in report
        notes = {(row["Kind"], row["Name"]): row["Notes"] for row in json.loads(report)["Objects"]}
        assert 'mount "old" { version = 1 }' in notes["vault-secret", "old/app"][0]
        task = agent.task_of("web")
        task.until_event("Permission denied")
        policy = {"Name": "web", "Rules": notes["vault-policy", "web"][0].split("`")[1]}
        agent.api.put(
            "/v1/acl/policy/web", policy | {"JobACL": {"Namespace": "default", "JobID": "web"}}
        )
        assert task.until_running().file("kv") == before
        again = json.loads(agent.cli(*command, **environment))["Objects"]
        assert {row["Result"] for row in again} == {"unchanged", "skipped"}
