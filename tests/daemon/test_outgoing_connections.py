"""Every kind of outgoing connection, from a network namespace whose only way out is a proxy that requires a login."""

import asyncio
import base64
import inspect
import os
import shutil
import socketserver
import subprocess
import threading
from urllib.parse import quote

import pytest

from nomadpy.agent.artifact import git, http_download
from nomadpy.agent.artifact.settings import ArtifactSettings
from nomadpy.agent.artifact.source import Source
from nomadpy.agent.consul.client import Consul, ConsulClient
from nomadpy.agent.drivers.docker.image.registry import Lookup, resolve_tag
from nomadpy.agent.task_logs.otlp import Otlp, OtlpReceiver
from nomadpy.agent.vault.client import HttpTransport, Request
from nomadpy.agent.volumes.backups.restic import Repository, VolumeBackupsBlock
from nomadpy.api_client.oidc_discovery import supported_scopes
from nomadpy.backups import outages, s3
from nomadpy.config.blocks import AwsStorage
from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.daemon.diagnostics.alerts import Delivery, WorkerSender
from nomadpy.daemon.setup.http_client import provider_web
from nomadpy.faults.network_isolation import own_network
from nomadpy.local.registries import own_manifest
from nomadpy.models.cluster.backups import Storage
from nomadpy.models.registries import parse_image
from nomadpy.pki.web import new_key
from nomadpy.server.networking.web_certificates import renewal_info
from nomadpy.server.networking.web_certificates.acme_client import order_certificate
from nomadpy.tracing import otlp
from tests.support.s3_servers import check_upstream

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

PASSWORD = "s3cret/p@ss"
KEYS = {"access_key_id": "key", "secret_access_key": "secret"}


class Proxy(socketserver.ThreadingTCPServer):
    """tunnels: the targets for which a client logged in and then began a TLS handshake."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Tunnel)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.requests, self.tunnels = 0, set()

    def url(self, password):
        return f"http://ann:{quote(password, safe='')}@{self.address}"


class _Tunnel(socketserver.StreamRequestHandler):
    def handle(self):
        head = b"".join(iter(lambda: self.rfile.readline().strip(b"\r\n"), b""))
        self.server.requests += 1
        if base64.b64encode(f"ann:{PASSWORD}".encode()) not in head:
            self.wfile.write(
                b"HTTP/1.1 407 Login Required\r\nProxy-Authenticate: Basic\r\nConnection: close\r\n\r\n"
            )
            return
        self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
        if self.rfile.read(1) == b"\x16":
            self.server.tunnels.add(head.split()[1].decode())


@pytest.fixture
def proxy(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(s3, "ATTEMPTS", 1)
    monkeypatch.setattr(otlp, "TIMEOUT_S", 1)
    monkeypatch.setattr(outages, "PROBE_INTERVAL_S", 1)
    with own_network(), Proxy() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


async def notification(action, url):
    delivery = Delivery(action=action, url=url, title="a", body="b")
    return await closing(WorkerSender(), lambda sender: sender.send(delivery))


async def closing(client, call):
    try:
        return await call(client)
    finally:
        await client.close()


async def volume_backup(host, directory):
    assert shutil.which("restic"), "install the Debian package restic"
    (directory / "password").write_text("password")
    block = VolumeBackupsBlock(
        repository=f"s3:https://{host}/bucket",
        password_file=str(directory / "password"),
        environment={"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"},
    )
    repository = Repository(block, directory, "default", "data")
    repository.outage_wait_s = 1
    # restic retries for a long time if the proxy works and the storage does not.
    async with asyncio.timeout(5):
        return await repository.backups()


def tag_lookup(host, _):
    """Docker's `info` hides the login."""
    info = {
        "HttpsProxy": f"http://xxxxx:xxxxx@{os.environ['HTTPS_PROXY'].rpartition('@')[2]}",
        "NoProxy": os.environ["NO_PROXY"],
    }
    return resolve_tag(Lookup("app", parse_image(f"{host}/app:1")), info)


def trace(host, _):
    span = otlp.Span(
        trace_id=1, span_id=1, parent_id=None, name="a", start_ns=1, end_ns=2, attributes={}
    )
    return otlp.OtlpSender(f"https://{host}", {}, "", {}).send([span])


CONNECTIONS = {
    "certificates": lambda host, _: order_certificate(
        AcmeBlock(directory=f"https://{host}/dir"), new_key(), "a.test", threading.Event()
    ),
    "renewal-information": lambda host, _: renewal_info._query(
        AcmeBlock(directory=f"https://{host}/dir"), "id"
    ),
    "identity-provider": lambda host, _: provider_web(f"https://{host}/keys"),
    "health-webhook": lambda host, _: provider_web(f"https://{host}", json=b"{}", peer="hook "),
    "metrics-source": lambda host, _: provider_web(f"https://{host}", peer=""),
    "alert-webhook": lambda host, _: notification("post", f"https://{host}/hook"),
    "alert-service": lambda host, _: notification("apprise", f"jsons://{host}/hook"),
    "state-backup": lambda host, _: s3.Bucket(
        AwsStorage(
            s3_bucket="bucket", s3_endpoint=f"https://{host}", s3_force_path_style=True, **KEYS
        )
    ).keys(""),
    "database-backup": lambda host, _: check_upstream(
        Storage(url="s3://bucket/a", endpoint=f"https://{host}", **KEYS)
    ),
    "volume-backup": volume_backup,
    "storage-probe": lambda host, _: outages.probe(f"https://{host}"),
    "artifact": lambda host, directory: http_download.download(
        f"https://{host}/a", directory / "a", ArtifactSettings(), headers={}
    ),
    "git-artifact": lambda host, directory: git.fetch(
        Source(kind="git", url=f"https://{host}/a.git"), directory / "a", ArtifactSettings()
    ),
    "image-tag": tag_lookup,
    "traces": trace,
    "task-logs": lambda host, _: closing(
        OtlpReceiver(Otlp(endpoint=f"https://{host}")), lambda client: client.send([b""], 1)
    ),
    "consul": lambda host, _: closing(
        ConsulClient(Consul(address=f"https://{host}")), lambda client: client.request("GET", "kv")
    ),
    "vault": lambda host, _: closing(
        HttpTransport(VaultCluster(address=f"https://{host}")),
        lambda client: client.send(Request("GET", "sys/health")),
    ),
    "cli-registry": lambda host, _: own_manifest(parse_image(f"{host}/app:1")).problem,
    "cli-identity-provider": lambda host, _: supported_scopes(f"https://{host}"),
}


def failure_of(connection, host, directory):
    """Return what the user is told, since nothing behind the proxy completes a handshake."""
    try:
        result = CONNECTIONS[connection](host, directory)
        return str(asyncio.run(result) if inspect.iscoroutine(result) else result)
    except Exception as error:
        return str(error)


@pytest.mark.parametrize("connection", CONNECTIONS)
def test_the_connection_logs_in_to_the_proxy(proxy, monkeypatch, tmp_path, connection):
    monkeypatch.setenv("HTTPS_PROXY", proxy.url(PASSWORD))
    monkeypatch.setenv("NO_PROXY", "other.test")
    failure = failure_of(connection, "outside.test", tmp_path)
    assert proxy.tunnels == {"outside.test:443"}, failure
    assert "s3cret" not in failure


@pytest.mark.parametrize("connection", sorted({*CONNECTIONS} - {"renewal-information"}))
def test_a_rejected_login_is_reported_with_the_proxy_and_without_the_password(
    proxy, monkeypatch, tmp_path, connection
):
    monkeypatch.setenv("HTTPS_PROXY", proxy.url("hunter2"))
    monkeypatch.setenv("NO_PROXY", "other.test")
    failure = failure_of(connection, "outside.test", tmp_path)
    assert f"through the proxy {proxy.address}" in failure
    assert "hunter2" not in failure


@pytest.mark.parametrize("connection", CONNECTIONS)
def test_a_cidr_block_in_no_proxy_makes_the_connection_direct(
    proxy, monkeypatch, tmp_path, connection
):
    subprocess.run(["ip", "address", "add", "192.0.2.7/32", "dev", "lo"], check=True)
    monkeypatch.setenv("HTTPS_PROXY", proxy.url(PASSWORD))
    monkeypatch.setenv("NO_PROXY", "other.test,192.0.2.0/24")
    arrived = []
    with socketserver.TCPServer(("192.0.2.7", 443), lambda *_: arrived.append(True)) as origin:
        threading.Thread(target=origin.serve_forever, args=(0.01,), daemon=True).start()
        failure = failure_of(connection, "192.0.2.7", tmp_path)
        origin.shutdown()
    assert arrived, failure
    assert not proxy.requests
