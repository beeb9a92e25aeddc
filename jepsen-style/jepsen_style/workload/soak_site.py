"""A website for the soak test that depends on every built-in service.

Its page is a template of a KV key, a built-in Vault secret and a Consul service query. It is served from the cluster
network, under a network policy, and through every node's ingress.
"""

import base64
import http.client
import shutil
from collections.abc import Mapping
from contextlib import closing
from typing import Any

from nomadpy.faults.workloads.base import CANARY
from nomadpy.faults.workloads.client import Answer, NodeClient, NotDoneError
from nomadpy.runtime.units import SECOND

PROGRAMS = ("busybox", "haproxy", "nft")
SERVER_CONFIG = """server {
  cluster_network {
    enabled           = true
    allow_unencrypted = true
    cidr              = "10.225.0.0/16"
  }
}
"""
CLIENT_CONFIG = """consul {
  builtin = true
}
vault {
  builtin = true
}
"""
COMMAND = ["/bin/sh", "-c", "echo started; exec busybox httpd -f -vv -p 80 -h $NOMAD_TASK_DIR"]
_KEY, _LOCK, _VARIABLE = "soak/edition", "soak/editor", "/v1/var/vault/secret/soak"
_FIELD = '{{{{ with secret "secret/data/soak" }}}}{{{{ .Data.data.{} }}}}{{{{ end }}}}'
_TIMEOUT_S = 5.0


def missing_programs() -> list[str]:
    """Return the programs that the site needs and this machine lacks."""
    return [name for name in PROGRAMS if shutil.which(name) is None]


def make_site(job: dict[str, Any]) -> None:
    """Turn a job that runs COMMAND in a bridge network into a site."""
    name = job["ID"]
    group = job["TaskGroups"][0]
    check = {"Type": "http", "Path": "/", "Interval": 5 * SECOND, "Timeout": 2 * SECOND}
    group["Services"] = [
        {
            "Name": _service(name),
            "Provider": "consul",
            "PortLabel": "http",
            "Checks": [check],
            "Ingress": {"HostNames": [_host_name(name)], "Redirect": False},
        }
    ]
    instances = f'{{{{ len (service "{_service(name)}") }}}}'
    templates = {
        "local/index.html": f'{{{{ key "{_KEY}" }}}} {_FIELD.format("edition")} {instances}',
        "secrets/password": _FIELD.format("password"),
    }
    group["Tasks"][0]["Vault"] = {}
    group["Tasks"][0]["Templates"] = [
        {"DestPath": path, "EmbeddedTmpl": text, "ChangeMode": "noop"}
        for path, text in templates.items()
    ]
    job["NetworkPolicy"] = {"Isolate": True, "Egress": {"Allow": ["192.0.2.0/24"]}}


def publish(client: NodeClient, edition: int) -> None:
    """Change the page's key and secret, and take a lock whose session is left to expire. Raises as `send` does."""
    value = base64.b64encode(str(edition).encode()).decode()
    items = {"edition": str(edition), "password": CANARY}
    _accepted(client.send("PUT", _VARIABLE, {"Items": items}))
    session = _accepted(client.send("PUT", "/v1/kv/sessions", {"TTL": "10s", "Behavior": "delete"}))
    operations = [
        {"Verb": "set", "Key": _KEY, "Value": value},
        {"Verb": "lock", "Key": f"{_LOCK}/{edition}", "Session": session["ID"]},
    ]
    _accepted(client.send("PUT", "/v1/kv/txn", [{"KV": operation} for operation in operations]))


def unpublish(client: NodeClient) -> None:
    """Delete the key and the secret. The locks have to go away with their sessions."""
    client.send("PUT", "/v1/kv/txn", [{"KV": {"Verb": "delete", "Key": _KEY}}])
    client.send("DELETE", _VARIABLE)


def inspect(client: NodeClient, job_id: str) -> None:
    """Query every node for a job's logs and usage history, as an operator would. Raises as `send` does."""
    _accepted(client.send("GET", "/v1/jobs/logs", query={"job": job_id, "grep": "started"}))
    _accepted(client.send("GET", "/v1/usage", query={"by": "job"}))


def stale_pages(client: NodeClient, job: dict[str, Any], nodes: Mapping[str, str]) -> list[str]:
    """Describe each node whose ingress does not serve the site's current page. nodes: addresses by name."""
    entry = _accepted(client.send("GET", "/v1/kv/entry", query={"key": _KEY}))
    secret = _accepted(client.send("GET", _VARIABLE))["Items"]["edition"]
    count = job["TaskGroups"][0]["Count"]
    current = f"200 {base64.b64decode(entry['Value']).decode()} {secret} {count}"
    pages = {name: visit(address, job["ID"]) for name, address in nodes.items()}
    return [
        f"{name} serves {page!r} for {job['ID']}, not {current!r}"
        for name, page in pages.items()
        if page != current
    ]


def visit(address: str, job_id: str) -> str:
    """Request a site's page from a node's ingress. Return the status and body, or the error."""
    with closing(http.client.HTTPConnection(address, timeout=_TIMEOUT_S)) as connection:
        try:
            connection.request("GET", "/", headers={"Host": _host_name(job_id)})
            response = connection.getresponse()
            return f"{response.status} {response.read(80).decode(errors='replace')}"
        except (OSError, http.client.HTTPException) as error:
            return repr(error)


def _service(job_id: str) -> str:
    return f"site-{job_id.rpartition('-')[2]}"


def _host_name(job_id: str) -> str:
    return f"{_service(job_id)}.test"


def _accepted(answer: Answer) -> Any:
    if answer.status != 200:
        raise NotDoneError(f"{answer.status} {answer.body}")
    return answer.body
