"""Each route accepts the weakest tokens that meet its rule in access_table.py, and rejects those that fall short.

test_access_matrix.py checks that every route has a rule there.
"""

import asyncio
import json

import pytest

from tests.support.api.access_cluster import Cell, cluster, send_request
from tests.support.api.access_table import ROWS
from tests.support.api.least_privilege import (
    CAPABILITIES,
    insufficient_tokens,
    policy_rules,
    weakest_tokens,
)

CONCURRENCY = 16
UNRELATED_POLICY = 'host_volume "unused" { policy = "read" }'
"""A token must have a policy."""


def cases():
    """Yield each request, whose caller is a set of capabilities, with its expected status."""
    for row in ROWS:
        for method in row.methods.split():
            for token in insufficient_tokens(row.needs):
                yield Cell(row, method, "leader", token, exists=True), 403
            for token in weakest_tokens(row.needs):
                cell = Cell(row, method, "leader", token, exists=not row.writes)
                yield cell, row.missing if row.writes else row.allowed


async def create_tokens(running, tokens):
    async def put(path, body):
        url, root = running.nodes["leader"] + path, running.tokens["management"]
        response = await send_request(running.session, "PUT", url, root, body)
        assert response.status == 200, response
        return response.body

    def policy_name(capability):
        return capability.replace(":", "-").replace("_", "-")

    async def create_token(token):
        policies = ["unrelated", *map(policy_name, sorted(token))]
        created = await put("/v1/acl/token", {"Type": "client", "Policies": policies})
        running.tokens[token] = json.loads(created)["SecretID"]

    policies = {policy_name(capability): policy_rules(capability) for capability in CAPABILITIES}
    for name, rules in (policies | {"unrelated": UNRELATED_POLICY}).items():
        await put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
    for token in tokens:
        await create_token(token)


def describe(token):
    if len(token) > len(CAPABILITIES) // 2:
        return f"everything but {sorted(CAPABILITIES - token)}"
    return f"only {sorted(token)}"


@pytest.mark.real_time
async def test_every_route_needs_exactly_the_capabilities_of_its_rule(tmp_path):
    expected = list(cases())
    limit = asyncio.Semaphore(CONCURRENCY)
    mismatches = []

    async def check(cell, status):
        async with limit:
            response = await cell.send(running)
        if response.status != status:
            mismatches.append(
                f"{cell.method} {cell.row.path}?{cell.row.query} with {describe(cell.caller)}: "
                f"{response.status}, not {status}: {response.body[:100]}"
            )

    async with cluster(tmp_path) as running:
        await create_tokens(running, dict.fromkeys(cell.caller for cell, _ in expected))
        await asyncio.gather(*(check(cell, status) for cell, status in expected))
    assert not mismatches, "\n".join(sorted(mismatches))


def test_the_tokens_follow_from_the_rule():
    needs = "node:read&namespace:read-logs|namespace:read-fs"
    logs, files = "namespace:read-logs", "namespace:read-fs"
    assert weakest_tokens(needs) == [{"node:read", files}, {"node:read", logs}]
    assert insufficient_tokens(needs) == [
        {"node:read"},
        {files},
        {logs},
        CAPABILITIES - {"node:read", "node:write"},
        CAPABILITIES - {logs, files},
    ]
    assert (weakest_tokens("management"), insufficient_tokens("management")) == ([], [CAPABILITIES])
