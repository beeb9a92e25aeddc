"""The requests with which Fabio builds its routing table, replayed against a job. Fabio itself is in none of our registries."""

import pytest

from tests.support.real_cluster import SECOND, group, job, shell

pytestmark = pytest.mark.real_time


def routes(consul, checks):
    """Fabio routes to the instances that have a passing service check, which it joins by node and service ID."""
    passing = {
        (check["ServiceName"], check["Node"], check["ServiceID"])
        for check in checks
        if check["Status"] == "passing" and "urlprefix-/shop" in check["ServiceTags"]
    }
    return [
        f"{instance['ServiceAddress']}:{instance['ServicePort']} {instance['ServiceTags']}"
        for name in {name for name, _, _ in passing}
        for instance in consul.get(f"/v1/catalog/service/{name}?consistent=").json
        if (name, instance["Node"], instance["ServiceID"]) in passing
    ]


def test_blocking_queries_follow_a_job_with_fabio_tags(agent):
    consul, index = agent.consul, 0
    assert consul.get("/v1/agent/self").json["Config"]["Datacenter"] == "dc1"
    for path in ("config?consistent=&recurse=", "noroute.html?consistent="):
        overrides = consul.get(f"/v1/kv/fabio/{path}")
        assert (overrides.status, overrides.index > 0) == (404, True)

    def watch_until(expected):
        nonlocal index
        while True:
            checks = consul.get(f"/v1/health/state/any?consistent=&index={index}&wait=30s")
            assert checks.index > index, f"no change led to {expected}"
            index = checks.index
            if routes(consul, checks.json) == expected:
                return

    port = agent.process.http  # any port that accepts connections
    check = {"Type": "tcp", "Interval": SECOND, "Timeout": SECOND}
    service = {"Name": "shop", "PortLabel": str(port), "Tags": ["urlprefix-/shop"]}
    shop = group(shell("sleep 600"), Services=[{**service, "Checks": [check]}])
    agent.nomad.put("/v1/jobs", {"Job": job("shop", shop)})
    watch_until([f"127.0.0.1:{port} ['urlprefix-/shop']"])
    agent.nomad.delete("/v1/job/shop")
    watch_until([])
