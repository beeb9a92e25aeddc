"""The placement work of `side_by_side` on a Kubernetes control plane, whose nodes are only API objects."""

import asyncio
import contextlib
import json
import re
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import aiohttp
import psutil

from bench import process_usage, server_work
from bench.comparison import Measurement
from bench.credentials import Credentials, temporary_credentials
from bench.products import Product
from bench.server_work import ALLOCATIONS_PER_JOB, Meter, Sizes
from nomadpy.demo.client import ApiError, until
from nomadpy.demo.cluster import HOST, free_ports

NAME = "Kubernetes"
PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")

_TIMEOUT_S = 600.0
_NODE_SIZE = {"cpu": "64", "memory": "256Gi", "pods": "500"}
_SCHEDULED = re.compile(r'(?m)^scheduler_schedule_attempts_total\{.*result="scheduled"\} (\S+)')


def measure(product: Product, sizes: Sizes) -> list[Measurement]:
    """Place the small jobs and a large job. For Kubernetes, `executable` is the directory of its programs."""
    if product.name != NAME:
        return server_work.measure(product, ["large-job"], sizes)
    with (
        temporary_credentials() as credentials,
        contextlib.closing(_ControlPlane(Path(product.executable), credentials)) as cluster,
    ):
        cluster.start()
        asyncio.run(cluster.create("/api/v1/nodes", map(_node, range(sizes.nodes))))
        time.sleep(server_work.SETTLE_S)
        meter, pods = Meter(cluster.processes), sizes.jobs * ALLOCATIONS_PER_JOB
        work = server_work.small_jobs_title(sizes.jobs)
        cluster.deploy([f"many-{number}" for number in range(sizes.jobs)], ALLOCATIONS_PER_JOB)
        results = meter.rates(f"{work}, until registered", "registration", sizes.jobs)
        cluster.wait_for_pods(pods)
        results += meter.rates(f"{work}, until placed", "placement", pods)
        memory_mb = process_usage.pss_mb(cluster.processes)
        results.append(Measurement("After the small jobs", "server PSS, MiB", memory_mb))
        meter = Meter(cluster.processes)
        cluster.deploy(["large"], sizes.peer_large_job)
        cluster.wait_for_pods(pods + sizes.peer_large_job)
        return results + meter.rates("One large job", "placement", sizes.peer_large_job)


class _ControlPlane:
    """Runs on loopback with TLS and RBAC, with its rate limits raised so that they do not throttle it."""

    def __init__(self, programs: Path, credentials: Credentials) -> None:
        self._programs, self._credentials = programs, credentials
        self._directory = credentials.directory
        self._log = self._directory / "kubernetes.log"
        self._tls = credentials.https_context()
        self._headers = {"Authorization": f"Bearer {credentials.token}"}
        self._api_port, self._scheduler_port, *self._etcd_ports = free_ports(4)
        self._api = f"https://{HOST}:{self._api_port}"
        self.processes: list[psutil.Popen] = []

    def start(self) -> None:
        files = self._credentials.files("server")
        etcd, peer = (f"http://{HOST}:{port}" for port in self._etcd_ports)
        serving = (
            f"--bind-address {HOST} --tls-cert-file {files['cert'].name} "
            f"--tls-private-key-file {files['key'].name}"
        )
        client = (
            "--kubeconfig config --leader-elect=false --kube-api-qps 5000 --kube-api-burst 5000"
        )
        self._write_logins(files["ca"])
        self._spawn(
            f"etcd --data-dir etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} "
            f"--listen-peer-urls {peer}"
        )
        self._spawn(
            f"kube-apiserver {serving} --secure-port {self._api_port} --advertise-address {HOST} "
            f"--etcd-servers {etcd} --token-auth-file tokens --authorization-mode RBAC "
            f"--service-account-key-file {files['cert'].name} --service-account-issuer bench "
            f"--service-account-signing-key-file {files['key'].name} "
            "--disable-admission-plugins ServiceAccount,TaintNodesByCondition "
            "--enable-priority-and-fairness=false --endpoint-reconciler-type none"
        )
        self._wait_for("the API server", lambda: self._get(f"{self._api}/readyz", self._headers))
        self._spawn(
            f"kube-controller-manager {client} --secure-port 0 --controllers deployment,replicaset "
            "--concurrent-deployment-syncs 16 --concurrent-replicaset-syncs 16"
        )
        self._spawn(
            f"kube-scheduler {client} {serving} --secure-port {self._scheduler_port} "
            "--authorization-always-allow-paths /metrics"
        )
        self.wait_for_pods(0)

    def close(self) -> None:
        for process in self.processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
            process.wait()

    def deploy(self, names: list[str], replicas: int) -> None:
        bodies = (_deployment(name, replicas) for name in names)
        asyncio.run(self.create("/apis/apps/v1/namespaces/default/deployments", bodies))

    async def create(self, path: str, bodies: Iterable[object]) -> None:
        pending = iter(bodies)

        async def client(session: aiohttp.ClientSession) -> None:
            for body in pending:
                async with session.post(path, json=body, ssl=self._tls) as response:
                    await response.read()
                    response.raise_for_status()

        async with aiohttp.ClientSession(self._api, headers=self._headers) as session:
            await asyncio.gather(*(client(session) for _ in range(server_work.JOB_CLIENTS)))

    def wait_for_pods(self, count: int) -> None:
        """Read the scheduler's own counter, because listing the pods would slow it down."""
        url = f"https://{HOST}:{self._scheduler_port}/metrics"
        self._wait_for(
            f"{count} scheduled pods",
            lambda: sum(map(float, _SCHEDULED.findall(self._get(url, {})))) >= count,
        )

    def _write_logins(self, ca: Path) -> None:
        token = self._credentials.token
        cluster = {"server": self._api, "certificate-authority": str(ca)}
        config = {
            "current-context": "bench",
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
            "clusters": [{"name": "bench", "cluster": cluster}],
            "users": [{"name": "bench", "user": {"token": token}}],
        }
        (self._directory / "config").write_text(json.dumps(config))
        (self._directory / "tokens").write_text(f"{token},bench,1,system:masters\n")

    def _spawn(self, line: str) -> None:
        program, *arguments = line.split()
        with self._log.open("ab") as log:
            process = psutil.Popen(
                [self._programs / program, *arguments],
                cwd=self._directory,
                # Inside a pod, the environment would point the programs at that cluster.
                env={},
                stdout=log,
                stderr=subprocess.STDOUT,
            )
        self.processes.append(process)

    def _wait_for(self, what: str, check: Callable[[], object]) -> None:
        def poll() -> object:
            for process in self.processes:
                if process.poll() is not None:
                    raise RuntimeError(
                        f"{process.args[0]} exited:\n{self._log.read_text()[-2000:]}"
                    )
            return check()

        until(poll, seconds=_TIMEOUT_S, what=what, every_s=0.5)

    def _get(self, url: str, headers: dict[str, str]) -> str:
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self._tls)
        )
        try:
            with opener.open(urllib.request.Request(url, headers=headers), timeout=60) as response:
                return str(response.read(), "utf-8")
        except OSError as error:
            raise ApiError(f"GET {url}: {error}") from error


def _node(number: int) -> dict[str, Any]:
    status = {"capacity": _NODE_SIZE, "allocatable": _NODE_SIZE}
    return {"metadata": {"name": f"sim-{number:05}"}, "status": status}


def _deployment(name: str, replicas: int) -> dict[str, Any]:
    requests, labels = {"cpu": "10m", "memory": "10Mi"}, {"app": name}
    container = {"name": "t", "image": "unused", "resources": {"requests": requests}}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
    return {"metadata": {"name": name}, "spec": spec}
