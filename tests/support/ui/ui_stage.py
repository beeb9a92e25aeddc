"""The cluster for browser tests, with data for every page."""

import dataclasses
import os
import subprocess
import sys
from typing import Any

from nomadpy.demo.client import ApiClient, until
from tests.support.real_cluster import SECOND, group, job, shell

SECRET = "s3cret of the stage"
HARMLESS = "<img src=x onerror=alert(1)>"
WEB_SERVER = f"exec {sys.executable} -m http.server -b $NOMAD_IP_http $NOMAD_PORT_http"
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

    def cli(self, *words, cwd=None):
        """Run a command with the management token."""
        env = os.environ | {"NOMAD_ADDR": self.address, "NOMAD_TOKEN": self.api.token}
        done = subprocess.run(
            [sys.executable, "-m", "nomadpy", *words],
            env=env,
            cwd=cwd,
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr


def deploy_stack(stage, parent, color, *flags):
    """Deploy a release of the stack "paint", whose job serves `color` over HTTP."""
    directory = parent / "paint"
    directory.mkdir(exist_ok=True)
    (directory / "paint.nomad.hcl").write_text(f"""
        job "paint" {{
          meta {{ color = "{color}" }}
          update {{ min_healthy_time = "100ms" }}
          group "web" {{
            network {{
              port "http" {{}}
            }}
            task "main" {{
              driver = "raw_exec"
              config {{
                command = "/bin/sh"
                args    = ["-c", "echo {color} > index.html; {WEB_SERVER}"]
              }}
            }}
          }}
        }}
    """)
    stage.cli("up", *flags, cwd=directory)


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
    variable = {"Items": {"password": SECRET, "note": HARMLESS}}
    until(lambda: api.put("/v1/var/app/db", variable), seconds=60, what="the root key")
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

    alloc = until(placed, seconds=120, what="the job to run")[0]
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
