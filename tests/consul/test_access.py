"""What tokens and anonymous callers may do through the Consul API when ACLs are enabled."""

import pytest

from nomadpy.demo.client import ApiError
from tests.support.consul.agents import MANAGEMENT, dev_agent

pytestmark = pytest.mark.real_time

SERVICES = "/v1/catalog/services"


@pytest.fixture(scope="module")
def agent():
    with dev_agent(acl=True, consul='anonymous_access = ["catalog:read", "kv:read"]') as running:
        yield running


def set_anonymous_policy(agent, rules):
    policy = {"Name": "anonymous", "Rules": f'namespace "default" {{\n{rules}\n}}'}
    agent.nomad.put("/v1/acl/policy/anonymous", policy)


def test_a_token_of_ours_is_accepted_and_any_other_is_not_found(agent):
    assert agent.consul.put("/v1/kv/a", "1", headers={"X-Consul-Token": MANAGEMENT}).json is True
    unknown = agent.consul.get(f"{SERVICES}?token=from-the-old-consul")
    assert (unknown.status, unknown.text) == (403, "ACL not found")


def test_the_catalog_can_be_opened_without_revealing_jobs_or_keys(agent):
    set_anonymous_policy(agent, 'service "web" { policy = "write" }')
    denied = agent.consul.get(SERVICES)
    assert denied.status == 403
    assert 'add service "*" { policy = "read" } to the "anonymous" ACL policy' in denied.text
    assert "read-job" not in denied.text
    set_anonymous_policy(agent, 'service "*" { policy = "read" }')
    assert "nomad-client" in agent.consul.get(SERVICES).json
    assert agent.consul.get("/v1/kv/a").status == 403
    assert agent.process.get("/v1/jobs") is None
    with pytest.raises(ApiError, match="Invalid service policy"):
        set_anonymous_policy(agent, 'service "web" { policy = "read" }')


def test_an_anonymous_write_needs_both_the_policy_and_the_agents_setting(agent):
    set_anonymous_policy(agent, 'kv {\n path "*" { capabilities = ["write"] }\n}')
    assert agent.consul.get("/v1/kv/missing").status == 404
    operation = {"KV": {"Verb": "set", "Key": "b"}}
    for path, body in (("kv/b", ""), ("txn", [operation]), ("session/create", {})):
        denied = agent.consul.put(f"/v1/{path}", body)
        assert (denied.status, "consul.anonymous_access" in denied.text) == (403, True)
