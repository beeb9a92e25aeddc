"""Submit the jobs of the demo's shop (shop/jobs/), and wait for them."""

import functools
import sys
from importlib import resources
from typing import Any, NamedTuple

from nomadpy.api.bodies import JobsParseRequest
from nomadpy.api.routes.job_parsing import parsed
from nomadpy.config.cluster_defaults import quoted
from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.cluster import HOST
from nomadpy.runtime.entropy import SystemEntropy

SERVICE_JOBS = ("web", "cache", "api", "worker", "loadgen")
PERIODIC_JOB = "sales-report"
PARAMETERIZED_JOB = "send-invoice"
JOBS = (*SERVICE_JOBS, PERIODIC_JOB, PARAMETERIZED_JOB)
TIMEOUT_S = 120
_STACK = "shop"


class Ports(NamedTuple):
    """The proxy ports of the shop's services. The defaults match those in the job files."""

    web: int = 8080
    api: int = 8081
    cache: int = 8082


def registration(name: str, ports: Ports) -> dict[str, Any]:
    """Return the request that registers one of JOBS along with its HCL source."""
    source = (resources.files("nomadpy.demo.shop") / "jobs" / f"{name}.hcl").read_text("utf-8")
    values = {f"{service}_port": port for service, port in ports._asdict().items()}
    variables = "".join(
        f"{variable} = {quoted(value)}\n"
        for variable, value in {"python": sys.executable, **values}.items()
        if f'variable "{variable}"' in source
    )
    return {
        "Job": parsed(JobsParseRequest(job_hcl=source, variables=variables)),
        "Submission": {"Source": source, "Format": "hcl2", "Variables": variables},
    }


def start_storefront(api: ApiClient, ports: Ports) -> None:
    """Run the job `web`, and wait until it is healthy. Raises RuntimeError and TimeoutError."""
    _put(api, "/v1/jobs", registration("web", ports))
    storefront = ApiClient(f"{HOST}:{ports.web}")
    until(lambda: _is_deployed(api, "web"), seconds=TIMEOUT_S, what="healthy web instances")
    until(lambda: storefront.get("/"), seconds=TIMEOUT_S, what="a response from the web service")


def start_other_jobs(api: ApiClient, ports: Ports) -> None:
    """Submit the other jobs, and launch each batch job once. Their tasks wait for the services they need."""
    secret = {"carrier_api_key": SystemEntropy().token_bytes(16).hex()}
    _put(api, "/v1/var/nomad/jobs/worker", {"Items": secret})
    until(lambda: _ensure_volume(api), seconds=30, what="the volume", every_s=0.5)
    for name in JOBS:
        if name != "web":
            _put(api, "/v1/jobs", registration(name, ports))
    _put(api, f"/v1/job/{PERIODIC_JOB}/periodic/force")
    _put(api, f"/v1/job/{PARAMETERIZED_JOB}/dispatch", {"Meta": {"email": "ada@example.com"}})
    # A release without jobs records the running ones, so that changes to them can be rolled back together.
    _put(api, "/v1/releases", {"Stack": _STACK, "IgnoreRequests": True})


def wait_for_all_jobs(api: ApiClient) -> None:
    """Wait until the services are healthy and each batch job has completed a run. Raises RuntimeError and TimeoutError."""
    for name in JOBS:
        is_ready = _is_deployed if name in SERVICE_JOBS else _has_run
        until(functools.partial(is_ready, api, name), seconds=TIMEOUT_S, what=f"the job {name}")


def _put(api: ApiClient, path: str, body: Any = None) -> None:
    """Retry, because the demo invites its user to kill the leader. A repeated run is harmless."""
    until(lambda: api.put(path, body), seconds=30, what=f"PUT {path}", every_s=0.5)


def _ensure_volume(api: ApiClient) -> Any:
    """A retry must not create a second volume with the same name."""
    capability = {"AccessMode": "single-node-multi-writer", "AttachmentMode": "file-system"}
    volume = {"Name": "shipments", "PluginID": "mkdir", "RequestedCapabilities": [capability]}
    return api.get("/v1/volumes", type="host") or api.put(
        "/v1/volume/host/create", {"Volume": volume}
    )


def _is_deployed(api: ApiClient, name: str) -> bool:
    deployment = api.get(f"/v1/job/{name}/deployment")
    if deployment and deployment["Status"] == "failed":
        raise RuntimeError(f"the job {name} did not start: {deployment['StatusDescription']}")
    return bool(deployment and deployment["Status"] == "successful")


def _has_run(api: ApiClient, name: str) -> bool:
    return any(
        alloc["JobID"].startswith(f"{name}/") and alloc["ClientStatus"] == "complete"
        for alloc in api.get("/v1/allocations")
    )
