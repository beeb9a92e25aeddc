"""The cluster for browser tests, with data for every page."""

from __future__ import annotations

import dataclasses
from typing import Any

from nomadpy.demo.client import ApiClient, until
from tests.support.real_cluster import SECOND, group, job, shell

SECRET = "s3cret of the stage"
HARMLESS = "<img src=x onerror=alert(1)>"
BROKEN = {
    "Description": HARMLESS,
    "Links": [
        {"Label": "run me", "URL": "javascript:alert(1)"},
        {"Label": "wiki", "URL": "http://a"},
    ],
}


@dataclasses.dataclass(frozen=True)
class Stage:
    """Shared test state. names: the values for the placeholders in PAGES."""

    address: str
    api: ApiClient
    names: dict[str, str]

    def at(self, path: str) -> str:
        return f"{self.address}/ui{path.format(**self.names)}"


def fill(api: ApiClient) -> dict[str, str]:
    """Create one object of each kind, and return their names for the URLs."""
    script = f"echo '{HARMLESS}'; sleep 2; echo later; sleep 1000"
    port = {"Networks": [{"DynamicPorts": [{"Label": "http"}]}]}
    check = {"Name": HARMLESS, "Type": "tcp", "Interval": SECOND, "Timeout": SECOND}
    service = {"Name": "front", "Provider": "nomad", "PortLabel": "http", "Tags": [HARMLESS]}
    service["Checks"] = [check]
    web = job(
        "web",
        group(shell(script), count=2, Services=[service], **port),
        Name=HARMLESS,
        Meta={"note": HARMLESS},
        UI=BROKEN,
    )
    api.put("/v1/jobs", {"Job": web})
    api.put("/v1/var/app/db", {"Items": {"password": SECRET, "note": HARMLESS}})
    api.put("/v1/kv/txn", [{"KV": {"Verb": "set", "Key": "app/db", "Value": "c2VjcmV0"}}])
    limits = [{"Region": "global", "RegionLimit": {"CPU": 9000}}]
    api.put("/v1/quota/small", {"Name": "small", "Description": HARMLESS, "Limits": limits})
    api.put("/v1/namespace/team", {"Name": "team", "Description": HARMLESS, "Quota": "small"})
    behind = job("behind", group(shell("sleep 1000")), DependsOn=[{"Job": "never"}])
    api.put("/v1/jobs", {"Job": behind})

    def placed() -> Any:
        allocs = api.get("/v1/job/web/allocations")
        states = [alloc["ClientStatus"] for alloc in allocs]
        return states == ["running", "running"] and allocs

    alloc = until(placed, seconds=20, what="the job to run")[0]
    capabilities = [{"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}]
    request = {"Name": "data", "PluginID": "mkdir", "RequestedCapabilities": capabilities}
    volume = api.put("/v1/volume/host/create", {"Volume": request})["Volume"]
    return {
        "alloc": alloc["ID"],
        "node": alloc["NodeID"],
        "job": "web@default",
        "service": "front@default",
        "variable": "app%2Fdb@default",
        "volume": f"{volume['ID']}@default",
    }
