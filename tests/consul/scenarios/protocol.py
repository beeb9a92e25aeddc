"""What all routes share: query options, headers and error forms."""


def scenario_status(consul):
    leader = consul.raw.get("/v1/status/leader").json
    assert consul.raw.get("/v1/status/peers").json == [leader]
    consul.get("/v1/catalog/datacenters")


def scenario_errors(consul):
    consul.put("/v1/status/leader")
    consul.delete("/v1/catalog/nodes")
    consul.send("OPTIONS", "/v1/catalog/register")
    consul.get("/v1/catalog/nodes?index=x")
    consul.get("/v1/catalog/nodes?wait=5")
    consul.get("/v1/catalog/nodes?stale&consistent")
    consul.get("/v1/catalog/nodes?dc=elsewhere")
    consul.get("/v1/kv/key?dc=elsewhere")
    consul.get("/v1/catalog/service/")
    consul.get("/v1/catalog/node/")
    consul.get("/v1/health/service/")
    consul.get("/v1/health/checks/")
    consul.get("/v1/health/node/")
    consul.get("/v1/health/state/")
    consul.get("/v1/health/service/web?passing=maybe")
    consul.get("/v1/nothing", status_only=True)


def scenario_probes(consul):
    consul.get("/v1/acl/token/self")
    consul.put("/v1/agent/token/default", {"Token": "x"})
    # Consul redirects to its UI if that is enabled.
    assert consul.raw.get("/").status in (200, 301)
