"""A one-host cluster in the comparison's sandbox, with the team token from the manual."""

import contextlib
import os
import re
import subprocess
from pathlib import Path

import requests

from tests.compare.agent import ADDRESS, NODE_IP, Agent, until
from tests.compare.programs import NOMADPY
from tests.support.docker_daemon import PrivateDocker
from tests.support.docs.doc_blocks import ROOT, blocks_of
from tests.support.docs.doc_steps import file_name

MANUAL = {file_name(block): block.text for block in blocks_of(ROOT / "docs/how-to/data-tools.md")}
VOLUMES = Path("/run/volumes")


class Api(requests.Session):
    """A JSON API. Calling it raises OSError for an error status."""

    def __init__(self, address, headers=(), ca_file=True):
        super().__init__()
        self.address, self.verify, self.trust_env = address, ca_file, False
        self.headers.update(headers)

    def __call__(self, method, path, body=None):
        response = self.request(method, self.address + path, json=body, timeout=120)
        if not response.ok:
            raise OSError(f"{method} {path}: {response.status_code} {response.text[:2000]}")
        return response.json() if response.content else None


def team_token(admin, namespace):
    """Create a token that has the manual's policy, for one namespace."""
    rules = MANUAL["data.policy.hcl"].replace('"data"', f'"{namespace}"')
    admin("PUT", f"/v1/acl/policy/{namespace}", {"Name": namespace, "Rules": rules})
    return admin("PUT", "/v1/acl/token", {"Type": "client", "Policies": [namespace]})["SecretID"]


@contextlib.contextmanager
def cluster(directory, nomad):
    """Yield the administrator's API. nomad: the path of Nomad, or None for `nomadpy cluster init`.

    The agent exits with the sandbox.
    """
    docker = PrivateDocker()
    try:
        docker.start()
        os.environ["DOCKER_HOST"] = docker.endpoint
        config = _host_volumes()
        if nomad:
            config += "acl { enabled = true }\n"
            Agent([nomad], directory / "node", docker.endpoint, config, 1).start()
            admin = Api(ADDRESS)
            token = until(lambda: admin("PUT", "/v1/acl/bootstrap"), "ACLs")["SecretID"]
            admin.headers["X-Nomad-Token"] = token
        else:
            admin = _cluster_init(directory / "node", config)
        until(
            lambda: any(node["Drivers"]["docker"]["Healthy"] for node in admin("GET", "/v1/nodes")),
            "a node with Docker",
        )
        # The tools listen on loopback, and their recordings are of jobs in the host's network.
        modes = {"EnabledNetworkModes": ["host", "bridge", "none"]}
        admin("PUT", "/v1/namespace", {"Name": "data", "Capabilities": modes})
        source = MANUAL["dagster.hcl"].replace("/mnt/", f"{VOLUMES}/")
        job = admin("PUT", "/v1/jobs/parse", {"JobHCL": source})
        admin("PUT", "/v1/jobs?namespace=data", {"Job": job})
        yield admin
    finally:
        docker.remove()


def _host_volumes():
    config = ""
    for name in re.findall(r'host_volume "(.+?)"', MANUAL["data.policy.hcl"]):
        (VOLUMES / name).mkdir(parents=True)
        config += f'host_volume "{name}" {{ path = "{VOLUMES / name}" }}\n'
    return f"client {{\ncpu_total_compute = 100000\nmemory_total_mb = 100000\n{config}}}\n"


def _cluster_init(home, config):
    (home / "config").mkdir(parents=True)
    (home / "config/volumes.hcl").write_text(config)
    flags = ["-no-service", "-bind", NODE_IP, "-data-dir", home]
    subprocess.run([*NOMADPY, "cluster", "init", *flags], check=True, stdout=subprocess.DEVNULL)
    script = f'. {home}/config/admin.env && echo "$NOMAD_TOKEN $NOMAD_CACERT"'
    token, ca_file = subprocess.check_output(["sh", "-c", script], text=True).split()
    return Api(f"https://{NODE_IP}:4646", {"X-Nomad-Token": token}, ca_file)
