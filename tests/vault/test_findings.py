"""What `job validate` reports about Vault, and the policies that `migrate-from` proposes."""

import re

import pytest

from nomadpy.agent.vault.fingerprint import initial_attributes
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.jobspec.findings.report import findings
from nomadpy.migration.vault_policies import translate
from tests.support.vault.vault_world import BUILTIN, EXTERNAL


class OneNode(Cluster):
    def __init__(self, vault):
        self._attributes = initial_attributes(vault) if vault else {}

    def has(self, kind, name):
        return name in self._attributes if kind == "attr" else True

    def variable_exists(self, namespace, path):
        return path in ("vault/kv/app", "vault/old/app", "vault/old/creds/app")


def job_findings(vault, text="", **block):
    template = {"EmbeddedTmpl": text, "DestPath": "f"}
    task = {"Name": "t", "Vault": block, "Templates": [template]}
    return findings({"TaskGroups": [{"Name": "g", "Tasks": [task]}]}, OneNode(vault))


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('{{ secret "database/creds/app" }}', '"database/creds/app" requires a real Vault'),
        ('{{ secret "pki/issue/web" "ttl=1h" }}', '"pki/issue/web" requires a real Vault'),
        ('{{ pkiCert (print "a") }}', '"pkiCert" requires a real Vault'),
        ('{{ secret "kv/app?version=2" }}', "requires a real Vault"),
        ("vault kv put kv/app a=b", '"vault kv put" requires a real Vault'),
        ("VAULT_ADDR=http://127.0.0.1:8200", "sets its own VAULT_ADDR"),
        ('{{ "kv/data/a.b" | secret }}', 'variable "vault/kv/a~2Eb" does not exist'),
        ('{{ (secret "kv/app").Data.password }}', 'mount "kv" { version = 1 }'),
    ],
)
def test_built_in_mode_reports_features_that_need_a_real_vault(text, words):
    (finding,) = job_findings(BUILTIN, text)
    assert words in finding
    assert job_findings(EXTERNAL, text) == []


def test_kv_reads_that_work_are_not_reported():
    assert job_findings(BUILTIN, 'vault kv get kv/app {{ env "VAULT_TOKEN" }} ${VAULT_ADDR}') == []
    assert job_findings(BUILTIN, '{{ (secret "kv/app").Data.data.a }}{{ secrets "kv" }}') == []
    assert (
        job_findings(BUILTIN, '{{ (secret "old/app").Data.a }}{{ secret "old/creds/app" }}') == []
    )


def test_an_address_in_env_is_reported_unless_it_comes_with_a_token():
    for token, count in (({}, 1), ({"VAULT_TOKEN": "own"}, 0)):
        task = {"Name": "t", "Vault": {}, "Env": {"VAULT_ADDR": "http://127.0.0.1:8200", **token}}
        reported = findings({"TaskGroups": [{"Name": "g", "Tasks": [task]}]}, OneNode(BUILTIN))
        assert ["sets its own VAULT_ADDR" in finding for finding in reported] == [True] * count


def test_the_advice_for_a_vault_block_depends_on_the_nodes():
    assert "not configured on any node" in job_findings(None)[0]
    assert '"eu" is not configured' in job_findings(EXTERNAL, Cluster="eu")[0]


JOB_ID_TEMPLATE = "{{identity.entity.aliases.auth_jwt_1.metadata.nomad_job_id}}"


@pytest.mark.parametrize(
    ("path", "capabilities", "rules"),
    [
        (f"kv/data/{JOB_ID_TEMPLATE}/*", '"read", "update"', ['vault/kv/a~2Eb/* "read"']),
        ("kv/data/+/db.conf", '"read"', ['vault/kv/*/db~2Econf "read"']),
        ("kv/metadata/*", '"list", "read"', ['vault/kv/* "list"']),
        ("kv/*", '"read", "list"', ['vault/kv/* "list", "read"']),
        ("*", '"read"', ['vault/kv/* "read"', 'vault/old/* "read"']),
        ("old/data/a", '"read"', ['vault/old/data/a "read"']),
        ("kv/app", '"read"', []),
        ("kv/data/{{identity.entity.name}}", '"read"', []),
        ("database/creds/*", '"read"', []),
    ],
)
def test_a_proposed_policy_allows_the_same_kv_reads(path, capabilities, rules):
    policy = f'path "{path}" {{ capabilities = [{capabilities}] }}'
    proposal = translate([policy], {"kv": 2, "old": 1}, "default", "a.b")
    parts = re.findall(r'path "(.*?)" \{ capabilities = \[(.*?)\]', proposal)
    assert [" ".join(words) for words in parts] == rules


def test_a_denial_in_any_policy_is_kept():
    policies = [
        'path "old/*" { policy = "read" }',
        '{"path": {"old/a": {"capabilities": ["deny"]}}}',
    ]
    assert 'path "vault/old/a" { capabilities = ["deny"] }' in translate(
        policies, {"old": 1}, "n", "j"
    )
    with pytest.raises(ValueError, match="policy"):
        translate(["path {"], {}, "n", "j")
