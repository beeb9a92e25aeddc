"""/v1/agent: the agent's description, services, TTL checks and maintenance."""

from nomadpy.demo.client import until

# Consul's agent routes leave these empty, unlike its catalog routes.
LOCAL = ("CreateIndex", "ModifyIndex", "Definition", "Type", "ServiceTags")


def statuses(consul, name):
    checks = consul.raw.get(f"/v1/health/checks/{name}").json
    return sorted(check["Status"] for check in checks)


def scenario_description(consul):
    described = consul.raw.get("/v1/agent/self").json
    assert described["Stats"]["consul"]["leader_addr"] == consul.raw.get("/v1/status/leader").json
    config, member = described["Config"], described["Member"]
    assert (config["Datacenter"], config["NodeName"], config["Server"]) == ("dc1", "node1", True)
    (listed,) = consul.raw.get("/v1/agent/members").json
    for entry in (member, listed):
        assert (entry["Name"], entry["Addr"], entry["Status"]) == ("node1", "127.0.0.1", 1)
        assert (entry["Tags"]["role"], entry["Tags"]["id"]) == ("consul", config["NodeID"])
    consul.get("/v1/health/node/node1?filter=CheckID%20%3D%3D%20serfHealth")
    assert consul.raw.get("/v1/catalog/services").json["consul"] == []


def scenario_ttl_check(consul):
    service = {"name": "ttl", "id": "ttl-1", "port": 80, "tags": ["a"], "check": {"ttl": "10m"}}
    service["address"] = "192.0.2.9"
    consul.put("/v1/agent/service/register", service)
    consul.get("/v1/agent/services?filter=Service%20%3D%3D%20ttl")
    consul.get("/v1/agent/service/ttl-1", ignore=("ContentHash",))
    for action in ("fail/service:ttl-1", "warn/service:ttl-1?note=slow", "pass/service:ttl-1"):
        consul.put(f"/v1/agent/check/{action}")
        consul.get("/v1/agent/checks?filter=ServiceName%20%3D%3D%20ttl", ignore=LOCAL)
        consul.get("/v1/agent/health/service/name/ttl", ignore=LOCAL)
        consul.get("/v1/agent/health/service/id/ttl-1?format=text")
    consul.put("/v1/agent/check/update/service:ttl-1", {"Status": "warning", "Output": "low"})
    consul.put("/v1/agent/check/update/service:ttl-1", {"Status": "fine"}, status_only=True)
    until(lambda: statuses(consul, "ttl") == ["warning"], seconds=10, what="the catalog")
    consul.get("/v1/health/checks/ttl")
    consul.put("/v1/agent/service/deregister/ttl-1")
    consul.get("/v1/agent/service/ttl-1", status_only=True)
    consul.get("/v1/agent/health/service/name/ttl")
    consul.get("/v1/agent/health/service/id/ttl-1")
    consul.get("/v1/agent/health/service/name/ttl?format=text")


def scenario_expiry(consul):
    check = {"TTL": "1s", "Status": "passing"}
    consul.put("/v1/agent/service/register", {"Name": "brief", "Check": check})
    until(lambda: statuses(consul, "brief") == ["critical"], seconds=20, what="the TTL to expire")
    consul.get("/v1/health/checks/brief")
    consul.put("/v1/agent/service/deregister/brief")


def scenario_several_checks(consul):
    listing = "/v1/agent/checks?filter=ServiceName%20%3D%3D%20multi"
    checks = [{"TTL": "10m"}, {"TTL": "10m", "CheckID": "named", "Name": "Named", "Notes": "n"}]
    consul.put("/v1/agent/service/register", {"Name": "multi", "Checks": checks})
    consul.put("/v1/agent/check/register", {"Name": "added", "TTL": "10m", "ServiceID": "multi"})
    consul.get(listing, ignore=LOCAL)
    consul.put("/v1/agent/check/deregister/named")
    consul.put("/v1/agent/service/register", {"Name": "multi", "Port": 2})
    consul.get(listing, ignore=LOCAL)
    consul.put("/v1/agent/service/register?replace-existing-checks=true", {"Name": "multi"})
    consul.get(listing, ignore=LOCAL)
    consul.put("/v1/agent/service/deregister/multi")


def scenario_maintenance(consul):
    consul.put("/v1/agent/service/register", {"Name": "closed"})
    for path in ("service/maintenance/closed", "maintenance"):
        consul.put(f"/v1/agent/{path}?enable=true&reason=upgrade")
        consul.get("/v1/agent/checks?filter=Notes%20%3D%3D%20upgrade", ignore=LOCAL)
        until(
            lambda: (
                consul.raw.get("/v1/health/service/closed?passing").json == []
                and consul.raw.get("/v1/health/service/closed").json
            ),
            seconds=10,
            what="the catalog",
        )
        consul.get("/v1/agent/health/service/name/closed?format=text")
        consul.put(f"/v1/agent/{path}?enable=false")
        consul.get("/v1/agent/health/service/name/closed?format=text")
    consul.put("/v1/agent/service/maintenance/closed", status_only=True)
    consul.put("/v1/agent/service/maintenance/missing?enable=true", status_only=True)
    consul.put("/v1/agent/maintenance?enable=x", status_only=True)
    consul.put("/v1/agent/service/deregister/closed")


def scenario_invalid_registrations(consul):
    consul.put("/v1/agent/service/register", {}, status_only=True)
    consul.put("/v1/agent/service/register", "[", status_only=True)
    consul.put("/v1/agent/check/register", {"TTL": "1m"}, status_only=True)
    consul.put("/v1/agent/check/register", {"Name": "no-kind"}, status_only=True)
    script = {"Name": "script", "Args": ["true"], "Interval": "1s"}
    assert consul.raw.put("/v1/agent/check/register", script).status >= 400
    assert consul.raw.put("/v1/agent/check/pass/missing").status >= 400


def scenario_short_ttl_and_punctuation(consul):
    name, check = "app%23host:80@a", {"TTL": "100ms", "Status": "passing"}
    consul.put("/v1/agent/service/register", {"Name": "app#host:80@a", "Check": check})
    until(lambda: statuses(consul, name) == ["critical"], seconds=20, what="the TTL to expire")
    for route in ("health/checks", "health/connect", "catalog/connect"):
        consul.get(f"/v1/{route}/{name}")
    consul.put(f"/v1/agent/service/deregister/{name}")
