"""Run a single server-and-client agent on a data directory, and dump its state through the API."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from nomadpy.demo.client import ApiClient, ApiError, until
from tests.support.csi_cluster import PLUGIN
from tests.support.real_cluster import group, job, shell

HOST = "127.0.0.77"
# The thresholds keep finished work from being collected, however long ago it was recorded.
CONFIGURATION = """
name      = "recorded"
bind_addr = "{host}"
data_dir  = "{data}"
server {{
  enabled                 = true
  bootstrap_expect        = 1
  raft_snapshot_threshold = {threshold}
  job_gc_threshold        = "876000h"
  eval_gc_threshold       = "876000h"
  deployment_gc_threshold = "876000h"
  batch_eval_gc_threshold = "876000h"
}}
client {{
  enabled = {client}
}}
plugin "raw_exec" {{
  config {{
    enabled = true
  }}
}}
"""


TOKEN = "0f5e7d3c-2b1a-4c9d-8e7f-6a5b4c3d2e1f"
"""The management token of every recording with access control."""


def run_csi_plugin(api: ApiClient, directory: Path) -> None:
    """Run the example plugin on `directory`/storage, through a script that keeps this checkout's path out of the job."""
    script = directory / "plugin.sh"
    script.write_text(f"exec '{sys.executable}' '{PLUGIN}' '{directory}/storage' recorded\n")
    task = shell(
        f". '{script}'",
        Resources={"CPU": 20, "MemoryMB": 200},
        CSIPluginConfig={"ID": "directory", "Type": "monolith"},
    )
    api.put("/v1/jobs", {"Job": job("plugin", group(task), kind="system")})
    until(
        lambda: api.get("/v1/plugin/csi/directory")["NodesHealthy"], seconds=60, what="the plugin"
    )


@contextlib.contextmanager
def running(
    data: Path,
    *,
    source: Path | None = None,
    threshold: int = 8192,
    token: str = "",
    dump: str = "",
    settings: str = "",
    client: bool = True,
) -> Iterator[ApiClient]:
    """Run a ready node on the data directory `data`, from this checkout or `source`, and stop it gracefully.

    token: enables ACLs, and bootstraps them with this secret if needed. dump: a mode of dumping_agent.py.
    settings: more configuration.
    """
    configuration = data.with_name("agent.hcl")
    text = (
        CONFIGURATION.format(host=HOST, data=data, threshold=threshold, client=str(client).lower())
        + settings
    )
    configuration.write_text(text + ("acl {\n  enabled = true\n}\n" if token else ""))
    environment = os.environ | ({"PYTHONPATH": str(source)} if source else {})
    environment["DOCKER_HOST"] = f"unix://{data}/no-docker.sock"
    log = data.with_name("agent.log")
    program = ["-m", "nomadpy", "agent", "-config"]
    if dump:
        program = [str(Path(__file__).with_name("dumping_agent.py")), dump]
    with log.open("ab") as output:
        process = subprocess.Popen(
            [sys.executable, *program, str(configuration)],
            cwd=source or Path.cwd(),
            env=environment,
            stdout=output,
            stderr=output,
        )
    api = ApiClient(f"{HOST}:4646", token=token)

    def ready() -> bool:
        assert process.poll() is None, log.read_text()
        if token:
            with contextlib.suppress(ApiError):
                api.put("/v1/acl/bootstrap", {"BootstrapSecret": token})
        return any(node["Status"] == "ready" for node in api.get("/v1/nodes"))

    try:
        until(ready, seconds=60, what="a ready node")
        yield api
    finally:
        process.terminate()
        process.wait(30)


def api_state(api: ApiClient, *, logs: bool = True) -> dict[str, Any]:
    """Return the API's view of the stored state, by path. logs: include task logs, which need their node."""
    responses: dict[str, Any] = {}

    def fetch(path: str) -> Any:
        responses[path] = api.get(path)
        return responses[path]

    for stub in fetch("/v1/jobs"):
        at = f"/v1/job/{stub['ID']}"
        for part in ("", "/versions", "/allocations", "/evaluations", "/deployments", "/summary"):
            fetch(at + part)
    for alloc in fetch("/v1/allocations"):
        fetch(f"/v1/allocation/{alloc['ID']}")
        for task in (alloc["TaskStates"] or {}) if logs else ():
            with contextlib.suppress(ApiError):
                fetch(f"/v1/client/fs/logs/{alloc['ID']}?task={task}&type=stdout&plain=true")
    for evaluation in fetch("/v1/evaluations"):
        fetch(f"/v1/evaluation/{evaluation['ID']}")
    for deployment in fetch("/v1/deployments"):
        fetch(f"/v1/deployment/{deployment['ID']}")
    for variable in fetch("/v1/vars"):
        fetch(f"/v1/var/{variable['Path']}")
    for volume in fetch("/v1/volumes?type=host"):
        fetch(f"/v1/volume/host/{volume['ID']}")
    for path in (
        "/v1/nodes",
        "/v1/node/pools",
        "/v1/operator/scheduler/configuration",
        "/v1/namespaces",
        "/v1/jobs?namespace=team",
    ):
        fetch(path)
    # Recordings of versions without these have nothing to compare.
    with contextlib.suppress(ApiError):
        for quota in fetch("/v1/quotas"):
            fetch(f"/v1/quota/usage/{quota['Name']}")
    with contextlib.suppress(ApiError):
        for token in fetch("/v1/acl/tokens"):
            fetch(f"/v1/acl/token/{token['AccessorID']}")
        for policy in fetch("/v1/acl/policies"):
            fetch(f"/v1/acl/policy/{policy['Name']}")
        for role in fetch("/v1/acl/roles"):
            fetch(f"/v1/acl/role/{role['ID']}")
        for method in fetch("/v1/acl/auth-methods"):
            fetch(f"/v1/acl/auth-method/{method['Name']}")
        for rule in fetch("/v1/acl/binding-rules"):
            fetch(f"/v1/acl/binding-rule/{rule['ID']}")
    with contextlib.suppress(ApiError):
        fetch("/v1/cluster/authority")
        fetch("/v1/cluster/join-tokens")
        fetch("/v1/cluster/revocations")
    with contextlib.suppress(ApiError):
        fetch("/v1/kv/entries")
        fetch("/v1/kv/sessions")
        fetch("/v1/network/configuration")
    with contextlib.suppress(ApiError):
        for volume in fetch("/v1/volumes?type=csi"):
            fetch(f"/v1/volume/csi/{volume['ID']}")
        fetch("/v1/images")
        fetch("/v1/network/status")
    with contextlib.suppress(ApiError):
        fetch("/v1/cluster/settings").pop("PendingNodes")
    with contextlib.suppress(ApiError):
        fetch("/v1/grants")
    with contextlib.suppress(ApiError):
        fetch("/v1/releases?stack=wiki")
        for run in fetch("/v1/job/render/runs"):
            fetch(f"/v1/run/{run['ID']}")
            if logs:
                fetch(f"/v1/run/{run['ID']}/stdout")
                fetch(f"/v1/run/{run['ID']}/output?name=page")
    for policy in fetch("/v1/sentinel/policies"):
        fetch(f"/v1/sentinel/policy/{policy['Name']}")
    for framework in fetch("/v1/frameworks"):
        path = f"/v1/framework/{framework['ID']}/reconcile"
        responses[path] = api.put(path, {})
    fetch("/v1/framework-roles")
    return responses
