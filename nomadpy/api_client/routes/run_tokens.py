"""Create tokens that can only start, read, retry, cancel and delete one job's runs."""

import hashlib
import json
import re
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.jobs import job_document


def create_run_token(client: Client, job_id: str, *, name: str = "", ttl_ns: int = 0) -> Any:
    """Return the new token. All of a job's tokens share one policy, whose rules are reset. Raises CliError."""
    job = job_document(client, job_id)
    if job is None:
        raise CliError(
            f'Job "{job_id}" not found. Specify its full ID, as `nomadpy job status` shows it.'
        )
    if not job["ParameterizedJob"] or job["Dispatched"] or job["Periodic"]:
        raise CliError(
            f'Job "{job_id}" does not accept runs. It needs a parameterized block, and no schedule.'
        )
    if "*" in job_id:
        raise CliError(f'A policy would treat the * in "{job_id}" as a wildcard. Rename the job.')
    namespace = job["Namespace"]
    rules = {"namespace": {namespace: {"runs": {job_id: {"policy": "write"}}}}}
    policy = {
        "Name": _policy_name(namespace, job_id),
        "Description": "Start, read, retry, cancel and delete one job's runs",
        "Rules": json.dumps(rules, indent=2),
    }
    client.put(f"/v1/acl/policy/{policy['Name']}", policy, doing="creating the token's policy")
    token = {
        "Name": name or f"runs of {job_id[:200]}",
        "Type": "client",
        "Policies": [policy["Name"]],
        "ExpirationTTL": ttl_ns,
    }
    return client.put("/v1/acl/token", token, doing="creating the token")


def _policy_name(namespace: str, job_id: str) -> str:
    """Policy names allow few characters, so a digest keeps similar jobs apart."""
    digest = hashlib.sha256(f"{namespace}/{job_id}".encode()).hexdigest()[:24]
    return f"nomadpy-runs-{re.sub('[^a-zA-Z0-9]', '-', job_id)[:64]}-{digest}"
