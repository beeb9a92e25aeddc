"""A real cluster in which a different marked secret has been supplied in each possible way."""

import asyncio
import base64
import json
import os
import re
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import msgspec

from nomadpy.api_client.roles import ROLE_POLICIES
from nomadpy.backups.encryption import new_key
from nomadpy.demo.leftovers import end_processes_of
from nomadpy.models import calls
from nomadpy.models.nodes.node import VERSION_ATTRIBUTE, Node
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.web import issue_from_ca
from nomadpy.rpc.methods import allocs, nodes
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.cluster import make_node
from tests.support.api.access_cluster import Cluster, Response, cluster, send_request
from tests.support.s3_servers import S3Server

_CLIENT = (
    'client {\n options {\n "driver.allowlist" = "mock_driver"\n "ingress.haproxy" = "off"\n }\n}\n'
)
_READS_POOLS = 'node_pool "*" { policy = "read" }\n'
_VIEWER = ROLE_POLICIES["viewer"].replace("NAME", '"red"') + _READS_POOLS
_POLICIES = {
    "viewer": _VIEWER,
    "deployer": ROLE_POLICIES["deployer"].replace("NAME", '"red"'),
    "auditor": _VIEWER.replace('"read-logs"', '"read-job-secrets"'),
    "planner": 'namespace "red" { capabilities = ["read-job", "plan-job", "scale-job"] }',
    "monitor": 'agent { policy = "read" }\noperator { policy = "read" }\nnode { policy = "read" }',
}

# <KIND: WAY> stands for a secret.
_NEAR = """
job "near" {
  group "g" {
    service {
      name     = "near"
      provider = "nomad"
      tags = [
        "traefik.enable=true",
        "traefik.http.middlewares.a.basicauth.users=ann:<local job: a login in a service tag>",
        "traefik.http.middlewares.b.headers.customRequestHeaders.X-Key=<local job: a header in a service tag>",
      ]
    }
    task "t" {
      driver = "mock_driver"
      config { run_for = "1h" }
      env { PASSWORD = "<local job: a running task's env>" }
      resources {
        cpu    = 20
        memory = 10
      }
    }
    constraint {
      attribute = "${node.class}"
      operator  = "!="
      value     = "far"
    }
  }
}
"""
_FAR = """
variable "password" {}
variable "unused" {}
job "far" {
  meta { token = "<job: job meta>" }
  constraint {
    attribute = "${node.class}"
    value     = "far"
  }
  group "g" {
    meta { token = "<job: group meta>" }
    network {
      port "http" {}
    }
    service {
      name     = "far"
      provider = "nomad"
      port     = "http"
      tags        = ["traefik.http.middlewares.a.plugin.jwt.secret=<job: another node's service tag>"]
      canary_tags = ["traefik.http.middlewares.a.plugin.jwt.secret=<job: a canary tag>"]
      check {
        type     = "http"
        path     = "/health?token=<job: a check's query>"
        method   = "POST"
        body     = "<job: a check's body>"
        interval = "10s"
        timeout  = "1s"
        header { Authorization = ["<job: a check's header>"] }
      }
      ingress {
        host_names  = ["far.example.test"]
        certificate = "far"
        middleware {
          request_headers = { Authorization = "<route: a middleware's header>" }
        }
      }
    }
    task "t" {
      driver = "mock_driver"
      config { stdout_string = "<job: a driver's option>" }
      env {
        PASSWORD  = var.password
        UNCHANGED = "<job: a job file's env>"
      }
      meta { token = "<job: task meta>" }
      template {
        destination = "secrets/conf"
        data        = "<job: a template>"
        change_mode = "script"
        change_script {
          command = "/bin/reload"
          args    = ["<job: a change script>"]
        }
      }
      artifact {
        source = "https://REGISTRY/app?token=<job: an artifact's URL>"
        options { aws_access_key_secret = "<job: an artifact's option>" }
        headers { Authorization = "<job: an artifact's header>" }
      }
      action "dump" {
        command = "/bin/dump"
        args    = ["<job: an action>"]
      }
    }
  }
}
# <job: a job file's comment>
"""
_BATCH = """
job "batch" {
  type = "batch"
  parameterized { meta_optional = ["token"] }
  group "g" {
    task "docker" {
      driver = "docker"
      config {
        image = "REGISTRY/app:1"
        auth { password = "<job: a registry login in a job>" }
        logging {
          config { splunk-token = "<job: a log driver's option>" }
        }
      }
    }
    task "exec" {
      driver = "exec"
      config { command = "<job: an exec command>" }
    }
  }
}
"""
_CSI_PLUGIN = """
job "plugin" {
  constraint {
    attribute = "${node.class}"
    value     = "none"
  }
  group "g" {
    task "t" {
      driver = "docker"
      config { image = "REGISTRY/app:1" }
      csi_plugin {
        id   = "disks"
        type = "node"
      }
    }
  }
}
"""
_CSI_VOLUME = """
type      = "csi"
id        = "disk"
plugin_id = "disks"
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}
mount_options { mount_flags = ["password=<write-only: a CSI mount flag>"] }
secrets { key = "<write-only: a CSI volume's secret>" }
"""
_KUBERNETES = """
apiVersion: v1
kind: Secret
metadata: {name: keys, namespace: red}
stringData: {A: "<variable: a Kubernetes Secret in env>", b: "<variable: a mounted Kubernetes Secret>"}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: red}
data: {C: "<job: a ConfigMap in env>", d: "<job: a mounted ConfigMap>"}
---
apiVersion: v1
kind: Pod
metadata: {name: pod, namespace: red}
spec:
  containers:
    - name: app
      image: REGISTRY/app:1
      args: ["<job: a Kubernetes argument>"]
      env:
        - {name: A, valueFrom: {secretKeyRef: {name: keys, key: A}}}
        - {name: C, valueFrom: {configMapKeyRef: {name: settings, key: C}}}
        - {name: E, value: "<job: a Kubernetes env value>"}
      volumeMounts:
        - {name: keys, mountPath: /keys}
        - {name: settings, mountPath: /settings}
  volumes:
    - {name: keys, secret: {secretName: keys}}
    - {name: settings, configMap: {name: settings}}
"""
_OTHER_FORMATS = {
    "ecs": """{"family": "ecs", "containerDefinitions": [{"name": "app", "image": "REGISTRY/app:1", "memory": 32,
        "command": ["<job: an ECS command>"], "dockerLabels": {"a": "<job: an ECS label>"},
        "environment": [{"name": "A", "value": "<job: an ECS environment>"}]}]}""",
    "marathon": """{"id": "/marathon", "cmd": "run <job: a Marathon command>", "mem": 32,
        "env": {"A": "<job: a Marathon env>"}, "labels": {"a": "<job: a Marathon label>"},
        "container": {"type": "DOCKER", "docker": {"image": "REGISTRY/app:1"}}}""",
    "chronos": """{"name": "chronos", "command": "run <job: a Chronos command>", "schedule": "R/2099-01-01T00:00:00Z/P1D",
        "environmentVariables": [{"name": "A", "value": "<job: a Chronos variable>"}],
        "container": {"type": "DOCKER", "image": "REGISTRY/app:1"}}""",
    "aurora": """jobs = [Service(cluster = 'dc1', role = 'www', environment = 'prod', name = 'aurora',
        task = Task(processes = [Process(name = 'app', cmdline = 'run <job: an Aurora command>')],
            resources = Resources(cpu = 0.05, ram = 32*MB, disk = 1*GB)),
        container = Docker(image = 'REGISTRY/app:1',
            parameters = [Parameter(name = 'env', value = 'A=<job: an Aurora parameter>')]))]""",
}
_SWARM = """
services:
  db:
    image: REGISTRY/app:1
    environment: {PASSWORD: "${PASSWORD}"}
    deploy:
      labels: {token: "<job: a Swarm service's label>"}
"""
_COMPOSE = """
services:
  db:
    image: REGISTRY/app:1
    restart: always
    entrypoint: [start, "<job: a Compose entrypoint>"]
    command: --requirepass <job: a Compose command>
    environment: {A: "<job: a Compose environment>", B: "${DOTENV}", C: "${SHELLED}", D: "${STORED}"}
    env_file: db.env
    labels:
      a: "<job: a Compose label>"
      b: "${LABEL}"
      traefik.enable: "true"
      traefik.http.routers.db.rule: Host(`db.example.test`)
      traefik.http.routers.db.middlewares: login,key
      traefik.http.services.db.loadbalancer.server.port: "8080"
      traefik.http.middlewares.login.basicauth.users: "${LOGIN}"
      traefik.http.middlewares.key.headers.customrequestheaders.X-Key: "${HEADER}"
    healthcheck: {test: "check <job: a Compose health check>"}
    secrets: [key]
    configs: [settings]
    volumes: ["./app.conf:/app.conf:ro"]
secrets:
  key: {file: ./key}
configs:
  settings: {content: "<job: a Compose config>"}
"""
_PROJECT = {
    "compose.yaml": _COMPOSE,
    ".env": (
        "DOTENV=<variable: .env>\nLABEL=<job: a label from .env>\n"
        "HEADER=<route: a Traefik label's header from .env>\n"
        # A bcrypt salt and hash have 53 characters.
        f"LOGIN='ann:$2y$04$<route: a Traefik label's login from .env>{'a' * 17}'\n"
    ),
    "db.env": "E=<variable: an env_file>\n",
    "key": "<variable: a Compose secret>",
    "app.conf": "<variable: a mounted file>",
}


class Site:
    """marks: each secret's kind, and how it was supplied. tokens: by reader."""

    def __init__(self, running: Cluster, directory: Path) -> None:
        self.cluster, self.directory = running, directory
        self.registry = running.nodes["leader"].removeprefix("http://")
        """Stands in for any host that the cluster might contact, so that no request leaves it."""
        self.marks: dict[str, tuple[str, str]] = {}
        self.tokens = {"admin": running.tokens["management"], "nobody": ""}
        self.tokens["other namespace"] = running.tokens["outsider"]

    def marked(self, text: str) -> str:
        """Replace each `<KIND: WAY>` with a new secret, whose base64 has no padding."""

        def mark(match: re.Match[str]) -> str:
            secret = f"hush{len(self.marks):03}x{os.urandom(14).hex()}"
            self.marks[secret] = match[1], match[2]
            return secret

        return re.sub(r"<([a-z' -]+): ([^>]+)>", mark, text.replace("REGISTRY", self.registry))

    async def send(
        self, reader: str, method: str, path: str, body: Any = None, /, **query: str
    ) -> Response:
        url = f"{self.cluster.nodes['leader']}{path}?{urlencode({'namespace': 'red'} | query)}"
        return await send_request(self.cluster.session, method, url, self.tokens[reader], body)

    async def json(
        self, reader: str, method: str, path: str, body: Any = None, /, **query: str
    ) -> Any:
        response = await self.send(reader, method, path, body, **query)
        assert response.status == 200, response
        return json.loads(response.body or "null")

    async def put(self, path: str, body: Any) -> Any:
        return await self.json("admin", "PUT", path, self.marked(json.dumps(body)))

    async def cli(
        self,
        *words: str,
        files: dict[str, str] | None = None,
        stdin: str = "",
        reader: str = "admin",
        check: bool = True,
        until: Callable[[], Awaitable[bool]] | None = None,
        **env: str,
    ) -> bytes:
        """Run a command in the project's directory, on a machine without Docker, and return its output.

        until: kill the command once this is true, so that it cannot clean up.
        """
        project = self.directory / "shop"
        project.mkdir(exist_ok=True)
        for name, text in (files or {}).items():
            (project / name).write_text(self.marked(text))
        settings = {
            "PATH": str(project),
            "NOMADPY_CONFIG_DIR": str(self.directory / "contexts"),
            "NOMAD_ADDR": self.cluster.nodes["leader"],
            "NOMAD_NAMESPACE": "red",
            "NOMAD_TOKEN": self.tokens[reader],
        }
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "nomadpy", *map(self.marked, words)),
            cwd=project,
            env=settings | {name: self.marked(value) for name, value in env.items()},
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        while until and process.returncode is None:
            if await until():
                process.kill()
                return (await process.communicate())[0]
            await asyncio.sleep(0.1)
        output, _ = await process.communicate(self.marked(stdin).encode())
        assert not (check and process.returncode), output.decode()
        return output

    async def alloc_of(self, job_id: str, status: str) -> str:
        async with asyncio.timeout(60):
            while True:
                for alloc in await self.json("admin", "GET", f"/v1/job/{job_id}/allocations"):
                    if alloc["ClientStatus"] == status:
                        return alloc["ID"]
                await asyncio.sleep(0.1)


async def _plant_in_jobs(site: Site) -> None:
    run = ("job", "run", "-detach")
    await site.cli(*run, "near.hcl", files={"near.hcl": _NEAR})
    await site.cli(*run, "batch.hcl", files={"batch.hcl": _BATCH})
    files = {"far.hcl": _FAR, "far.vars": 'unused = "<job: a variable file>"'}
    for way in ("an earlier version's -var", "job run -var"):
        flags = ("-var-file=far.vars", f"-var=password=<job: {way}>")
        await site.cli(*run, *flags, "far.hcl", files=files)
        files = {}
    payload = base64.b64encode(site.marked("<job: a dispatched payload>").encode()).decode()
    meta = {"token": "<job: dispatched metadata>"}
    await site.put("/v1/job/batch/dispatch", {"Payload": payload, "Meta": meta})
    payload = base64.b64encode(site.marked("<job: a run's payload>").encode()).decode()
    meta = {"token": "<job: a run's parameter>"}
    await site.put("/v1/job/batch/runs", {"Payload": payload, "Meta": meta})
    await site.cli(*run, "plugin.hcl", files={"plugin.hcl": _CSI_PLUGIN})
    await site.cli("volume", "register", "disk.hcl", files={"disk.hcl": _CSI_VOLUME})


async def _plant_in_stacks(site: Site) -> None:
    await site.cli("stack", "env", "set", "shop", "STORED=<variable: stack env set>")
    await site.cli("up", "-detach", files=_PROJECT, SHELLED="<variable: the shell>")
    await site.cli(
        *("stack", "deploy", "-detach", "-resolve-image=never", "-c", "swarm.yaml", "swarm"),
        files={"swarm.yaml": _SWARM},
        PASSWORD="<job: stack deploy's environment>",
    )
    await site.cli(
        "import", "-apply", "-detach", "kubernetes", "pod.yaml", files={"pod.yaml": _KUBERNETES}
    )
    for name, text in _OTHER_FORMATS.items():
        await site.cli("import", "-apply", "-detach", name, name, files={name: text})

    async def is_submitted() -> bool:
        return bool(await site.json("admin", "GET", "/v1/jobs", prefix="shop-db/run-"))

    await site.cli(
        *("stack", "run", "-read-only", "-env=A=<job: stack run -env>", "-env=COPIED"),
        *("shop", "db", "<job: a one-off command>"),
        until=is_submitted,
        COPIED="<job: a variable that stack run copies>",
    )


async def _plant_elsewhere(site: Site) -> None:
    await site.put("/v1/var/nomad/jobs/far", {"Items": {"k": "<variable: a variable>"}})
    own = "<task's variable: the task's own variable>"
    await site.put("/v1/var/nomad/jobs/near", {"Items": {"k": own}})
    value = base64.b64encode(site.marked("<key: a KV entry>").encode()).decode()
    await site.put("/v1/kv/txn", [{"KV": {"Verb": "set", "Key": "app", "Value": value}}])
    login = ("registry", "login", "-username=ann", site.registry)
    await site.cli(*login, stdin="<registry login: registry login>")
    # A runs channel gets nothing unless a job names it.
    channel = {
        "Name": "results",
        "Type": "runs",
        "URL": f"{site.cluster.nodes['leader']}/<write-only: a channel's URL>",
        "Secret": "whsec_<write-only: a channel's signing key>",
    }
    await site.put("/v1/alerts/channel/results", channel)
    oidc = {
        "OIDCDiscoveryURL": "http://REGISTRY",
        "OIDCClientID": "nomadpy",
        "OIDCClientSecret": "<login method: an OIDC client secret>",
        "AllowedRedirectURIs": ["http://REGISTRY/callback"],
    }
    method = {"Name": "sso", "Type": "OIDC", "TokenLocality": "local", "MaxTokenTTL": "1h"}
    await site.put("/v1/acl/auth-method", method | {"Config": oidc})


async def _plant_certificates(site: Site) -> None:
    now_ns = time.time_ns()
    ca = create_ca(now_ns=now_ns)
    for name, kind in (("far", "site key"), ("unused", "write-only")):
        pair = issue_from_ca(*ca, f"{name}.example.test", now_ns=now_ns)
        key = pair.key_pem.decode()
        site.marks[key.splitlines()[2]] = kind, f"the key of the certificate {name}"
        upload = {"Name": name, "Certificate": pair.chain_pem, "PrivateKey": key}
        await site.put(f"/v1/ingress/certificate/{name}", upload)


async def _plant_in_backups(site: Site, s3: S3Server) -> None:
    """The mock S3 service accepts any key."""
    storage = {
        "URL": f"s3://{s3.new_bucket()}/prod",
        "Endpoint": s3.endpoint,
        "Region": "us-east-1",
        "AccessKeyID": "backups",
        "SecretAccessKey": "<backup key: the bucket's key>",
    }
    keys = {"StateKey": new_key(), "Password": "<backup key: the backups' password>"}
    await site.put("/v1/backup", {"Storage": storage, "Keys": keys})


async def _send_heartbeats(site: Site, node: Node) -> None:
    request = calls.NodeHeartbeat(node_id=node.id, secret_id=node.secret_id, status="ready")
    while True:
        with suppress(NomadError):
            await site.cluster.client.agent._caller.call(nodes.HEARTBEAT, request)
        await asyncio.sleep(1)


@asynccontextmanager
async def planted_cluster(directory: Path, s3: S3Server) -> AsyncIterator[Site]:
    """The job "near" runs on the real client. The job "far" is placed on a node that exists only in the state."""
    async with AsyncExitStack() as stack:
        # The proxy outlives its agent.
        stack.callback(end_processes_of, directory)
        running = await stack.enter_async_context(cluster(directory, _CLIENT))
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        site, entropy, client = Site(running, directory), SystemEntropy(), running.client
        for name, rules in _POLICIES.items():
            await site.put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
            token = await site.put("/v1/acl/token", {"Type": "client", "Policies": [name]})
            site.tokens[name] = token["SecretID"]
        attached = {
            "Name": "task",
            "Rules": _VIEWER,
            "JobACL": {"Namespace": "red", "JobID": "near"},
        }
        await site.put("/v1/acl/policy/task", attached)
        await _plant_in_backups(site, s3)
        real = await site.json("admin", "GET", f"/v1/node/{running.names['node']}")
        encoded = msgspec.json.encode(make_node("n0", entropy.uuid(), entropy.uuid(), entropy))
        other = msgspec.json.decode(encoded.replace(b"10.0.0.1", b"127.0.0.1"), type=Node)
        version = {VERSION_ATTRIBUTE: real["Attributes"][VERSION_ATTRIBUTE]}
        other = msgspec.structs.replace(
            other,
            attributes=other.attributes | version,
            status="ready",
            node_class="far",
            datacenter="dc1",
        )
        await client.agent._caller.call(nodes.REGISTER, calls.NodeRegister(node=other))
        heartbeats = tasks.create_task(_send_heartbeats(site, other))
        try:
            await _plant_certificates(site)
            await _plant_in_jobs(site)
            await site.alloc_of("far", "pending")
            await _plant_in_stacks(site)
            await _plant_elsewhere(site)
            node_id, secret = client.agent.credentials()
            request = calls.SignIdentitiesRequest(
                node_id=node_id,
                secret_id=secret,
                alloc_id=await site.alloc_of("near", "running"),
                task="t",
            )
            signed = await client.agent._caller.call(allocs.SIGN_IDENTITIES, request)
            site.tokens |= {"task": signed.identities[0].jwt, "client's token": secret}
            yield site
        finally:
            heartbeats.cancel()
            await site.send("admin", "DELETE", "/v1/job/near")
