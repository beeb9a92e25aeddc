"""The built-in mode on a real agent with ACLs."""

import pytest

from nomadpy.jobspec.vault_paths import to_items
from nomadpy.migration.vault_policies import translate
from tests.support.vault.real_agent import RealAgent, job

pytestmark = pytest.mark.real_time

TEMPLATE = '{{ with secret "kv/data/web" }}{{ .Data.data.password }}{{ end }}{{ secrets "kv" }}'
JOB_ID = "{{identity.entity.aliases.auth_jwt_1a2b3c4d.metadata.nomad_job_id}}"
VAULT_POLICY = f"""
path "secrets/data/nomad/{JOB_ID}" {{ capabilities = ["read"] }}
path "secrets/data/oidc/{JOB_ID}" {{ capabilities = ["read"] }}
path "secrets/metadata/*" {{ capabilities = ["list"] }}
"""
VAULT_SECRETS = {
    "nomad/todo": {"rsakey": "line1\nline2\n"},
    "oidc/todo": {"password": "oidc", "port": 5432, "big": 12345678901, "scopes": ["a", "b"]},
}
MIGRATED_TEMPLATES = {
    "key": '{{ with secret "secrets/data/nomad/todo"}}{{ .Data.data.rsakey|indent 8 }}{{end}}',
    "client": (
        '{{ with secret "secrets/data/oidc/todo"}}{{ .Data.data.password }} {{ .Data.data.port }} '
        "{{ .Data.data.big }} {{ .Data.data.scopes }}{{end}}"
    ),
}


@pytest.fixture(scope="module")
def agent():
    with RealAgent("vault {\n builtin = true\n}") as running:
        yield running


def test_only_an_acl_policy_lets_a_job_read_a_secret_and_only_in_its_namespace(agent):
    block = {"Role": "web", "Namespace": "default"}
    rules = 'namespace "*" { variables { path "vault/kv/web" { capabilities = ["read"] } } }'
    api = agent.api
    api.put("/v1/namespace/other", {"Name": "other"})
    for path in ("vault/kv/web", "vault/kv/hidden"):
        api.put(f"/v1/var/{path}", {"Items": {"password": "hush"}})
    binding = {"Namespace": "default", "JobID": "web"}
    api.put("/v1/acl/policy/web", {"Name": "web", "Rules": rules, "JobACL": binding})
    specs = [
        job(name, {"kv": TEMPLATE}, namespace=namespace, Vault=block)
        for name, namespace in (("web", "default"), ("spy", "default"), ("web", "other"))
    ]
    warnings = api.put("/v1/validate/job", {"Job": specs[1]})["Warnings"]
    assert 'not permitted to read variable "vault/kv/web"' in warnings
    web, *others = [agent.run(spec) for spec in specs]
    assert web.until_running().file("kv") == "hush[web]"
    for task in others:
        task.until_event("Permission denied")
        assert task.file("kv") is None
    assert "hush" not in agent.log + str(api.get("/v1/allocations", namespace="*"))


def test_the_proposed_policy_gives_each_job_its_own_secrets_with_their_types(agent):
    """The expected files are what Nomad 1.11.3 rendered from Vault 2.0.1."""
    for path, data in VAULT_SECRETS.items():
        agent.api.put(f"/v1/var/vault/secrets/{path}", {"Items": to_items(data)})
    for name in ("todo", "other"):
        policy = {
            "Name": name,
            "Rules": translate([VAULT_POLICY], {"secrets": 2}, "default", name),
            "JobACL": {"Namespace": "default", "JobID": name},
        }
        agent.api.put(f"/v1/acl/policy/{name}", policy)
    todo, other = (agent.run(job(name, MIGRATED_TEMPLATES)) for name in ("todo", "other"))
    todo.until_running()
    assert todo.file("key") == "        line1\n        line2\n"
    assert todo.file("client") == "oidc 5432 12345678901 [a b]"
    other.until_event("Permission denied")
