"""The built-in mode on a real agent with ACLs."""

import pytest

from tests.support.vault.real_agent import RealAgent, job

pytestmark = pytest.mark.real_time

TEMPLATE = '{{ with secret "kv/data/web" }}{{ .Data.data.password }}{{ end }}{{ secrets "kv" }}'


def test_only_an_acl_policy_lets_a_job_read_a_secret_and_only_in_its_namespace():
    block = {"Role": "web", "Policies": ["web"], "Namespace": "default"}
    rules = 'namespace "*" { variables { path "vault/kv/web" { capabilities = ["read"] } } }'
    with RealAgent("vault {\n builtin = true\n}") as agent:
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
