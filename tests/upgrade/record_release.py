"""Record a release's data directory and API responses: record_release.py SOURCE NAME.

SOURCE is a directory with the release's packages (`git archive COMMIT nomadpy agent | tar -x -C SOURCE`). The result,
recorded/NAME.tar.xz, contains the data directory, a saved snapshot, CSI storage and told.json, and in full/ a later state
of the server with a row in every table. All of it, including the keys, is generated for the recording.
"""

import base64
import contextlib
import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from nomadpy.api_client.client import Client, Settings
from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.leftovers import remove_folder
from nomadpy.local.snapshots import SnapshotSource, save_snapshot
from nomadpy.models.stacks.variables import saved_prefix
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.web import issue_from_ca
from nomadpy.runtime.clock import SystemClock
from tests.support.csi_cluster import WRITER, with_volume
from tests.support.docker_daemon import PrivateDocker
from tests.support.network_namespaces import own_host
from tests.support.private_host import private_host
from tests.support.real_cluster import job, shell
from tests.support.registry import running_registry
from tests.support.upgrade import transient_rows
from tests.support.upgrade.one_node import TOKEN, api_state, run_csi_plugin, running

RECORDED = Path(__file__).parent / "recorded"
SECOND = 1_000_000_000


def _job(job_id: str, script: str, kind: str = "service", **fields: Any) -> dict[str, Any]:
    task = {
        "Name": "main",
        "Driver": "raw_exec",
        "Config": {"command": "/bin/sh", "args": ["-c", script]},
        "KillTimeout": SECOND,
        "Resources": {"CPU": 20, "MemoryMB": 16},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
    }
    group: dict[str, Any] = {
        "Name": "group",
        "Count": 1,
        "Tasks": [task],
        "EphemeralDisk": {"SizeMB": 10},
    }
    if kind == "service":
        group["Update"] = {"MinHealthyTime": SECOND // 5}
        group["Services"] = [{"Name": job_id, "PortLabel": "4321", "Tags": ["v1"]}]
    return {"ID": job_id, "Type": kind, "Datacenters": ["dc1"], "TaskGroups": [group], **fields}


def write(api: ApiClient) -> None:
    """Store typical data: finished jobs of every type, versions, variables and a volume."""

    def register(job: dict[str, Any]) -> None:
        api.put("/v1/jobs", {"Job": job})

    def allocations(job_id: str, status: str, count: int) -> None:
        def poll() -> bool:
            allocs = api.get(f"/v1/job/{job_id}/allocations")
            return sum(a["ClientStatus"] == status for a in allocs) == count

        until(poll, seconds=30, what=f"{count} {status} of {job_id}")

    volume = {"Name": "kept", "PluginID": "mkdir", "RequestedCapacityMinBytes": 1 << 20}
    volume["RequestedCapabilities"] = [
        {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
    ]  # type: ignore[assignment]
    api.put("/v1/volume/host/create", {"Volume": volume})
    api.put(
        "/v1/node/pool/batch",
        {"Name": "batch", "Description": "for reports", "Meta": {"team": "data"}},
    )
    api.put("/v1/var/nomad/jobs/web", {"Path": "nomad/jobs/web", "Items": {"password": "first"}})
    api.put(
        "/v1/var/nomad/jobs/web",
        {"Path": "nomad/jobs/web", "Items": {"password": "s3cret", "user": "web"}},
    )
    api.put(
        "/v1/var/notes/exercise", {"Path": "notes/exercise", "Items": {"text": "Zeile 1\nZeile 2"}}
    )

    for version in range(3):
        register(
            _job("web", f"echo version {version}; exec sleep 600", Meta={"version": str(version)})
        )
        deployed = {"JobVersion": version, "Status": "successful"}
        until(
            lambda wanted=deployed: (
                wanted.items() <= (api.get("/v1/job/web/deployment") or {}).items()
            ),
            seconds=30,
            what=f"the deployment of version {version}",
        )
    api.put("/v1/job/web/versions/1/tag", {"Version": 1, "Description": "a good one"})
    register(
        _job("report", "echo done > ../alloc/data/result; echo finished", "batch", Priority=70)
    )
    allocations("report", "complete", 1)
    failing = _job("failing", "echo no luck; exit 3", "batch")
    failing["TaskGroups"][0] |= {
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "ReschedulePolicy": {"Attempts": 0},
    }
    register(failing)
    allocations("failing", "failed", 1)
    unplaceable = _job("nowhere", "true")
    unplaceable["Constraints"] = [
        {"LTarget": "${attr.kernel.name}", "RTarget": "plan9", "Operand": "="}
    ]
    register(unplaceable)
    register(_job("everywhere", "echo here; exec sleep 600", "system"))
    allocations("everywhere", "running", 1)
    share(api)
    store_join_state(api)
    store_extensions(api)
    extend(api)
    store_keys(api)
    configure_network(api)
    store_settings(api)
    store_run(api)
    by_clock = _job("yearly", "true", "batch")
    by_clock["Periodic"] = {"Enabled": True, "SpecType": "cron", "Spec": "0 0 1 1 *"}
    register(by_clock)
    api.put("/v1/job/yearly/periodic/force", None)
    mail = _job("mail", "cat local/text", "batch", ParameterizedJob={"MetaRequired": ["to"]})
    mail["TaskGroups"][0]["Tasks"][0]["DispatchPayload"] = {"File": "text"}
    register(mail)
    api.put("/v1/job/mail/dispatch", {"Payload": "aGVsbG8=", "Meta": {"to": "ann"}})
    for job_id in ("web", "everywhere"):
        api.delete(f"/v1/job/{job_id}")

    def is_finished() -> bool:
        allocs = api.get("/v1/allocations", namespace="*")
        return all(a["ClientStatus"] in ("complete", "failed") for a in allocs)

    until(is_finished, seconds=30, what="the end of all tasks")


def store_extensions(api: ApiClient) -> None:
    """Store our service extensions: dependencies, queues, a proxy port, a scaling policy and a rollback."""
    depends = [{"Job": "report", "Condition": "complete"}]
    api.put("/v1/jobs", {"Job": _job("summary", "true", "batch", DependsOn=depends)})
    queue = {"MetaRequired": ["to"], "MaxRunning": 1, "ConcurrencyKey": "to"}
    api.put("/v1/jobs", {"Job": _job("print", "true", "batch", ParameterizedJob=queue)})
    for to in ("ann", "ann", "bob"):
        api.put("/v1/job/print/dispatch", {"Meta": {"to": to}})
    scaled = _job("shop", "exec sleep 600")
    group = scaled["TaskGroups"][0]
    group["Networks"] = [{"DynamicPorts": [{"Label": "http"}]}]
    group["Services"] = [{"Name": "shop", "PortLabel": "http", "Proxy": {"Port": 18080}}]
    group["Scaling"] = {"Enabled": True, "Min": 1, "Max": 3, "Policy": {"cooldown": "1m"}}
    group["Update"] |= {"AutoRevert": True, "HealthyDeadline": 10 * SECOND}
    group["RestartPolicy"] = {"Attempts": 0, "Mode": "fail"}
    group["ReschedulePolicy"] = {"Attempts": 0, "Unlimited": False}
    api.put("/v1/jobs", {"Job": scaled})

    def is_deployed(version: int) -> bool:
        allocs = api.get("/v1/job/shop/deployment") or {}
        return allocs.get("JobVersion") == version and allocs["Status"] == "successful"

    until(lambda: is_deployed(0), seconds=30, what="the first deployment of shop")
    group["Tasks"][0]["Config"]["args"] = ["-c", "exit 1"]
    api.put("/v1/jobs", {"Job": scaled})
    until(lambda: is_deployed(2), seconds=60, what="the rollback of shop")
    api.delete("/v1/job/shop")


def share(api: ApiClient) -> None:
    """Store multi-tenant data: a namespace with a quota, and all ACL objects."""
    region = {"Region": "global", "RegionLimit": {"CPU": 500, "MemoryMB": 256}}
    api.put("/v1/quota", {"Name": "small", "Description": "for tests", "Limits": [region]})
    claims = {
        "PortConfiguration": {"Allowed": ["5432", "8000-8999"], "Denied": ["8500"]},
        "HostNameConfiguration": {"Allowed": ["*.team.example.org"]},
    }
    team = {"Name": "team", "Quota": "small", "Meta": {"owner": "ann"}, **claims}
    api.put("/v1/namespace/team", team)
    api.put("/v1/jobs?namespace=team", {"Job": _job("theirs", "true", "batch", Namespace="team")})
    rules = 'namespace "team" {\n  policy = "write"\n}\n'
    api.put("/v1/acl/policy/team", {"Name": "team", "Description": "all", "Rules": rules})
    role = api.put("/v1/acl/role", {"Name": "members", "Policies": [{"Name": "team"}]})
    api.put("/v1/acl/token", {"Name": "ann", "Type": "client", "Roles": [{"ID": role["ID"]}]})
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    pem = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    method = {
        "Name": "ci",
        "Type": "JWT",
        "TokenLocality": "local",
        "MaxTokenTTL": "1h",
        "Config": {"JWTValidationPubKeys": [pem], "BoundIssuer": ["ci"]},
    }
    api.put("/v1/acl/auth-method", method)
    rule = {"AuthMethod": "ci", "BindType": "role", "BindName": "members"}
    api.put("/v1/acl/binding-rule", rule)


def extend(api: ApiClient) -> None:
    """A policy for jobs, and a framework with a role and a task whose updates are not acknowledged."""
    api.put("/v1/sentinel/policy/modest", {"Name": "modest", "Policy": "job.Priority < 90"})
    api.put("/v1/framework-role/default", {"Weight": 2})
    api.put("/v1/frameworks", {"ID": "own"})
    subscribe = urllib.request.Request(
        f"http://{api.address}/v1/framework/own/stream", headers={"X-Nomad-Token": TOKEN}
    )
    with urllib.request.urlopen(subscribe, timeout=30) as stream:
        events = (json.loads(line[5:]) for line in stream if line.startswith(b"data:"))
        offer = next(event["Offer"] for event in events if event["Type"] == "OFFER")
        (task,) = _job("one", "true", "batch")["TaskGroups"][0]["Tasks"]
        tasks = [{"ID": "one", "Task": task}]
        api.put("/v1/framework/own/accept", {"OfferIDs": [offer["ID"]], "Tasks": tasks})


def store_keys(api: ApiClient) -> None:
    """KV entries, one of them locked, and a shared namespace."""
    session = api.put("/v1/kv/sessions", {"Name": "holder", "Checks": []})["ID"]
    operations = [
        {"Verb": "set", "Key": "app/color", "Value": "Ymx1ZQ==", "Flags": 7},
        {"Verb": "lock", "Key": "app/leader", "Value": "MQ==", "Session": session},
    ]
    api.put("/v1/kv/txn", [{"KV": operation} for operation in operations])
    api.put("/v1/namespace/platform", {"Name": "platform", "SharedWith": ["team"]})


def configure_network(api: ApiClient) -> None:
    """The cluster network's settings, the node's subnet, and an uploaded ingress certificate."""
    settings = api.get("/v1/network/configuration")
    settings |= {"Enabled": True, "AllowUnencrypted": True, "IsolateNamespaces": True}
    api.put("/v1/network/configuration", settings)
    until(lambda: api.get("/v1/network/status")["Nodes"][0]["Subnet"], seconds=30, what="a subnet")
    now_ns = SystemClock().now_ns()
    pair = issue_from_ca(*create_ca(now_ns=now_ns), "www.example.org", now_ns=now_ns)
    upload = {"Name": "site", "Certificate": pair.chain_pem, "PrivateKey": pair.key_pem.decode()}
    api.put("/v1/ingress/certificate/site", upload)


def store_settings(api: ApiClient) -> None:
    """Cluster settings, one of them encrypted. Nothing listens at the directory's address."""
    settings = {
        "acme.accept_terms": "true",
        "acme.directory": "https://127.0.0.1:9099/dir",
        "acme.eab_key_id": "recorded",
        "acme.eab_hmac_key": "cmVjb3JkZWQ",
    }
    api.put("/v1/cluster/settings", {"Set": settings})


def store_run(api: ApiClient) -> None:
    """A run with stdout, an output file and a notice that cannot be delivered."""
    channel = {"Name": "receiver", "Type": "runs", "URL": transient_rows.CLOSED_URL}
    channel |= {"Namespace": "default", "Secret": f"whsec_{base64.b64encode(bytes(32)).decode()}"}
    api.put("/v1/alerts/channel/receiver", channel)
    script = 'echo rendered; echo precious > "$NOMAD_OUTPUT_DIR/page"'
    render = _job("render", script, "batch", ParameterizedJob={}, RunPolicy={"Notify": "receiver"})
    api.put("/v1/jobs", {"Job": render})
    run = api.put("/v1/job/render/runs", {})
    until(lambda: api.get(f"/v1/run/{run['ID']}")["Finished"], seconds=60, what="the run")


def attach_volume(api: ApiClient, directory: Path) -> None:
    """Store a CSI volume with a secret. It stays attached, because its plugin stops before its job."""
    run_csi_plugin(api, directory)
    password = {"password": "recorded"}
    volume = {"ID": "disk", "PluginID": "directory", "RequestedCapabilities": [WRITER]}
    volume |= {"Parameters": password, "Secrets": password}
    api.put("/v1/volume/csi/disk/create", {"Volumes": [volume]})
    writer = with_volume(shell("echo precious > data/rows; exec sleep 600"), "disk")
    api.put("/v1/jobs", {"Job": job("writer", writer)})
    until(lambda: list(directory.glob("storage/**/rows")), seconds=30, what="the write")
    for name in ("plugin", "writer"):
        api.delete(f"/v1/job/{name}")
        until(
            lambda at=f"/v1/job/{name}/allocations": api.get(at)[0]["ClientStatus"] == "complete",
            seconds=60,
            what=f"{name} to stop",
        )


def push_image(api: ApiClient, directory: Path, source: Path) -> None:
    """Store an image with one empty layer."""
    layer = bytes(1024)
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    files = {
        "layer.tar": layer,
        "config.json": json.dumps(
            {"os": "linux", "architecture": "amd64", "rootfs": rootfs}
        ).encode(),
        "manifest.json": b'[{"Config": "config.json", "Layers": ["layer.tar"]}]',
    }
    with tarfile.open(directory / "image.tar", "w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    push = ["image", "push", "-archive", str(directory / "image.tar"), "web"]
    env = {"NOMAD_ADDR": f"http://{api.address}", "NOMAD_TOKEN": TOKEN}
    subprocess.run([sys.executable, "-m", "nomadpy", *push], cwd=source, env=env, check=True)
    # An image that no job uses would be garbage collected.
    user = _job("imaged", "", "batch", ParameterizedJob={})
    config = {"image": api.get("/v1/images")[0]["Reference"]}
    user["TaskGroups"][0]["Tasks"][0] |= {"Driver": "docker", "Config": config}
    api.put("/v1/jobs", {"Job": user})


@contextlib.contextmanager
def docker_and_image() -> Iterator[tuple[str, str]]:
    """Yield the settings for a private Docker, and the tag of a tiny image in a private registry."""
    docker = PrivateDocker()
    try:
        docker.start()
        with running_registry() as registry:
            with mock.patch("tests.support.registry._busybox_layer", return_value=bytes(1024)):
                registry.publish("app:1", "1")
            yield (
                f'plugin "docker" {{\n config {{ endpoint = "{docker.endpoint}" }}\n}}\n',
                f"{registry.host}/app:1",
            )
    finally:
        docker.remove()


def deploy_stacks(api: ApiClient, directory: Path, source: Path, tag: str) -> None:
    """Store a grant, a pinned and copied image, a saved project, a schedule, a scaled count, a written file and a deletion."""
    env = {"NOMAD_ADDR": f"http://{api.address}", "NOMAD_TOKEN": TOKEN, "PYTHONPATH": str(source)}
    env["DOCKER_HOST"] = f"unix://{directory}/no-docker.sock"

    def cli(*lines: str) -> None:
        for line in lines:
            command = [sys.executable, "-m", "nomadpy", *line.split()]
            subprocess.run(command, cwd=directory, env=env, check=True)

    def define(name: str, **services: object) -> None:
        project = {"name": name, "services": services, "volumes": {"data": None}}
        (directory / "compose.yaml").write_text(json.dumps(project))

    service = {"image": tag, "scale": 0, "restart": "always"}
    define(
        "wiki",
        web=service | {"environment": ["KEY"]},
        dump=service | {"x-nomadpy-schedule": "0 0 0 1 1 * 2099"},
    )
    cli("env set KEY=recorded", "up -detach", "scale -detach web=0")
    cli("stack grant wiki cap=net_admin", "cluster set chaos.node_faults=true")
    until(
        lambda: api.get("/v1/images/stack/wiki")[0]["Copy"] == "stored", seconds=120, what="a copy"
    )
    busybox = os.path.realpath("/bin/busybox")
    (directory / "app.conf").write_text("original")
    editor = {
        "image": tag,
        "network_mode": "none",
        "command": "/busybox sh -c 'echo written > /app.conf'",
    }
    define(
        "edited", editor=editor | {"volumes": [f"{busybox}:/busybox:ro", "./app.conf:/app.conf"]}
    )
    cli(f"stack grant edited path={busybox}:ro", "up", "stack revoke edited")
    until(lambda: api.get("/v1/vars", prefix=saved_prefix("edited")), seconds=120, what="the file")
    define("gone", db=service | {"volumes": ["data:/data"]})
    cli("up -detach", "down -v")


def store_join_state(api: ApiClient) -> None:
    """Store a CA, a join token that will have expired before any test runs, and a revocation."""
    certificate, key = create_ca(now_ns=SystemClock().now_ns())
    ca = {"Certificate": certificate.decode(), "Key": key.decode()}
    api.put("/v1/cluster/authority", ca)
    api.put("/v1/cluster/join-token", {"Role": "server", "TTL": "168h", "Uses": 2})
    api.put("/v1/cluster/revoke", {"Serial": "5d41402abc4b"})


def settled_state(api: ApiClient) -> dict[str, Any]:
    """Return the API's responses once the jobs have stopped changing."""
    previous = None
    while (jobs := api.get("/v1/jobs")) != previous:
        previous = jobs
        time.sleep(3)
    return api_state(api)


def record_every_table(data: Path, source: Path) -> None:
    """Restart the node, and write full/ next to its data directory."""
    options = {"dump": "record", "settings": transient_rows.CONFIGURATION}
    try:
        with own_host(), running(data, source=source, token=TOKEN, **options) as api:
            transient_rows.fill(api)
            until(data.with_name("full").joinpath("rows.json").exists, seconds=50, what="rows")
    except Exception:
        print(data.with_name("agent.log").read_text()[-3000:], file=sys.stderr)
        raise
    finally:
        cleanup = ["node", "cleanup", "-force", "-config", data.with_name("agent.hcl")]
        env = os.environ | {"DOCKER_HOST": f"unix://{data}/no-docker.sock"}
        subprocess.run([sys.executable, "-m", "nomadpy", *cleanup], cwd=source, env=env, check=True)


def main() -> None:
    source, name = Path(sys.argv[1]).resolve(), sys.argv[2]
    RECORDED.mkdir(exist_ok=True)
    data = Path(tempfile.mkdtemp(prefix="nomadpy-recorded-")) / "data"
    try:
        # A low threshold, so that there is a raft snapshot with a log after it.
        with (
            own_host(),
            docker_and_image() as (settings, tag),
            running(data, source=source, threshold=60, token=TOKEN, settings=settings) as api,
        ):
            attach_volume(api, data.parent)
            push_image(api, data.parent, source)
            deploy_stacks(api, data.parent, source, tag)
            write(api)
            (data.parent / "told.json").write_text(
                json.dumps(settled_state(api), indent=1, sort_keys=True)
            )
            with tempfile.TemporaryDirectory() as scratch:
                client = Client(Settings(address=f"http://{api.address}", token=TOKEN))
                save_snapshot(client, encrypted := Path(scratch, "saved.snap"))
                with SnapshotSource(str(encrypted)).open() as saved:
                    (data.parent / "saved.snap").write_bytes(saved.read())
        # As after a reboot, the volume is no longer mounted.
        for mount in (*data.glob("csi/*/per-alloc/*/mount"), *data.glob("csi/*/staging/*")):
            subprocess.run(["umount", mount], check=True)
        with tarfile.open(RECORDED / f"{name}.tar.xz", "w:xz") as archive:
            for part in ("data", "storage", "saved.snap", "told.json"):
                archive.add(data.parent / part, part)
            record_every_table(data, source)
            archive.add(data.parent / "full", "full")
    finally:
        remove_folder(data.parent)


if __name__ == "__main__":
    with private_host():
        main()
