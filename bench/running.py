"""Measure what a running application pays for the platform, next to Docker Compose behind Traefik. Needs root.

    ./run bench running [CASE...] [--rounds N] [--nomadpy PATH]

The application is deployed with `cluster init` and `up` on an isolated host, and updated once. The products alternate in going
first. A ratio above 1 is better. The ingress runs the first `haproxy` on PATH.
"""

import argparse
import json
import os
import re
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import psutil

from bench import isolated_host
from nomadpy.demo.client import until
from tests.support.debian_sid import debian_mirror
from tests.support.partners import HOME, install, partner

HOST_NAME = "shop.example.org"
ROOT_ARCHIVE = HOME / "running-root.tar"
LOG_LINES = 5000

_NGINX = "daemon off; events {} http { access_log off; server { listen 8000; return 200 ok; } }"
_SERVICES = {
    "web": {
        "command": ["sh", "-c", f"echo '{_NGINX}' >/n.conf; exec nginx -c /n.conf"],
        "environment": {"RELEASE": "${RELEASE}"},
        "ports": ["${PORT}:8000"],
        "x-nomadpy-expose": f"{HOST_NAME}:8000",
    },
    "redis": {"command": ["redis-server", "--protected-mode", "no", "--save", ""]},
    "client": {"command": ["sleep", "infinity"]},
}
_LOOK_UP = """import socket, timeit
print(2000 / timeit.timeit(lambda: socket.getaddrinfo("redis", 1), number=2000))"""
_WRITE_LOGS = f"""import time
with open("/proc/1/fd/1", "w", 1) as out:
    for number in range({LOG_LINES}):
        print("line", number, time.time(), "x" * 130, file=out)
        time.sleep(0.001)"""


class Product(NamedTuple):
    """client: the container from which other services are called. cli: the command that manages the project."""

    https_port: int
    published_port: int
    client: str
    cli: list[str]


def _output(*command: str | Path, **variables: str) -> str:
    done = subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise SystemExit(f"{command[0]} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def _inside(product: Product, *command: str) -> str:
    return _output("docker", "exec", product.client, *command)


def _rate(report: str) -> float:
    if "Non-2xx" in report or "Socket errors" in report:
        raise SystemExit(f"Requests failed:\n{report}")
    return float(re.findall(r"Requests/sec:\s*(\S+)", report)[0])


def _https(product: Product, *options: str) -> float:
    url = f"https://{HOST_NAME}:{product.https_port}/"
    return _rate(_output("wrk", "-t1", "-c32", "-d3", *options, url))


def _posts(product: Product) -> float:
    script = Path(tempfile.gettempdir(), "post.lua")
    script.write_text('wrk.method = "POST"; wrk.body = "{}"')
    return _https(product, f"--script={script}")


def _published(product: Product) -> float:
    url = f"http://{isolated_host.ADDRESS}:{product.published_port}/"
    return _rate(_output("wrk", "-t1", "-c32", "-d3", url))


def _connections(product: Product) -> float:
    return _rate(
        _inside(product, "wrk", "-t1", "-c8", "-d2", "-HConnection: close", "http://web:8000/")
    )


def _round_trips(product: Product) -> float:
    table = _inside(product, *shlex.split("redis-benchmark -h redis -c 1 -n 20000 -t get --csv"))
    return float(re.findall(r'"GET","([\d.]+)', table)[0])


def _lookups(product: Product) -> float:
    return float(_inside(product, "python3", "-c", _LOOK_UP))


def _busy_s() -> float:
    times = psutil.cpu_times()
    return float(times.user + times.nice + times.system + times.irq + times.softirq)


def _logs(product: Product) -> float:
    """This counts the CPU time of the whole machine."""
    before_s = _busy_s()
    _inside(product, "python3", "-c", _WRITE_LOGS)
    time.sleep(1)
    return LOG_LINES / (_busy_s() - before_s)


CASES: dict[str, tuple[str, Callable[[Product], float]]] = {
    "https": ("GET requests per second over HTTPS", _https),
    "posts": ("POST requests per second over HTTPS", _posts),
    "published": ("Requests per second to a published port", _published),
    "connections": ("New connections per second to a service", _connections),
    "round-trips": ("Redis round trips per second", _round_trips),
    "lookups": ("Name lookups per second", _lookups),
    "logs": ("Log lines per CPU second", _logs),
}


def _report_log_lag(product: Product) -> None:
    """Follow the log while it is written, and check that every line arrives once and in order."""
    follow = [*product.cli, "logs", "-f", "--tail", "0", "client"]
    write = ["docker", "exec", product.client, "python3", "-c", _WRITE_LOGS]
    lags_ms: list[float] = []
    with subprocess.Popen(["timeout", "120", *follow], stdout=subprocess.PIPE, text=True) as reader:
        time.sleep(3)
        with subprocess.Popen(write):
            for line in reader.stdout or ():
                number, written = line.partition("line ")[2].split()[:2]
                if int(number) != len(lags_ms):
                    break
                lags_ms.append((time.time() - float(written)) * 1000)
                if len(lags_ms) == LOG_LINES:
                    break
        reader.terminate()
    if len(lags_ms) < LOG_LINES:
        raise SystemExit(f"Line {len(lags_ms)} of the log is missing or out of order.")
    cuts = statistics.quantiles(lags_ms, n=100)
    print(f"Lag of `logs -f`: median {cuts[49]:.0f} ms, 99th percentile {cuts[98]:.0f} ms")


def _start(*command: str | Path) -> None:
    """The isolated host's processes exit with this one."""
    subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def _until_success(*command: str) -> None:
    def succeeds() -> bool:
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    until(succeeds, seconds=120, what=shlex.join(command))


def _prepare_host(root: Path) -> None:
    _start("dockerd", f"--data-root={root}/docker")
    _until_success("docker", "info")
    _output("docker", "import", ROOT_ARCHIVE, "tools:1")
    (root / "hosts").write_text(f"127.0.0.1 localhost {HOST_NAME}\n")
    _output("mount", "--bind", root / "hosts", "/etc/hosts")
    (root / "shop").mkdir()
    os.chdir(root / "shop")
    image = {"image": "tools:1", "pull_policy": "never"}
    services = {name: image | service for name, service in _SERVICES.items()}
    Path("compose.yaml").write_text(json.dumps({"services": services}))


def _deploy_ours(root: Path, nomadpy: str) -> Product:
    isolated_host.init_cluster(root / "node", nomadpy)
    _output(nomadpy, "network", "enable", "-allow-unencrypted")
    _until_success("sh", "-c", '"$0" node status -self -verbose | grep cluster.backend', nomadpy)
    for release in ("1", "2"):
        _output(nomadpy, "up", RELEASE=release, PORT="8001")
    client = _output("docker", "ps", "-qf", "name=^client-[0-9a-f-]{36}$").strip()
    return Product(443, 8001, client, [nomadpy])


def _deploy_control(root: Path, compose: Path, traefik: Path) -> Product:
    cli = [str(compose), "-p", "control"]
    _output(*cli, "up", "-d", "--wait", RELEASE="2", PORT="8002")
    template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    address = _output("docker", "inspect", "-f", template, "control-web-1").strip()
    routes = {
        "routers": {"web": {"rule": "PathPrefix(`/`)", "service": "web", "tls": {}}},
        "services": {"web": {"loadBalancer": {"servers": [{"url": f"http://{address}:8000"}]}}},
    }
    (root / "routes.yaml").write_text(json.dumps({"http": routes}))
    _start(
        traefik,
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        "--entrypoints.tls.address=127.0.0.1:8443",
        f"--providers.file.filename={root}/routes.yaml",
    )
    _until_success("curl", "-fsk", f"https://{HOST_NAME}:8443/")
    return Product(8443, 8002, "control-client-1", cli)


def _compare(case: str, control: Product, ours: Product, rounds: int) -> None:
    label, measure = CASES[case]
    samples: list[tuple[Product, list[float]]] = [(control, []), (ours, [])]
    for number in range(rounds):
        for product, rates in reversed(samples) if number % 2 else samples:
            rates.append(measure(product))
    theirs, own = (statistics.median(rates) for _, rates in samples)
    print(
        f"{label:<40} Compose {theirs:7.0f}  nomadpy {own:7.0f}  ratio {own / theirs:.2f}  load {os.getloadavg()[0]:.1f}"
    )


def _build_root_archive() -> None:
    partial = ROOT_ARCHIVE.with_name("partial-root.tar")
    packages = "--include=python3,nginx-light,redis-server,wrk"
    install("mmdebstrap", "--variant=essential", packages, "bookworm", partial, debian_mirror())
    partial.rename(ROOT_ARCHIVE)


def main() -> None:
    """Run the cases on an isolated host."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "cases", nargs="*", default=list(CASES), metavar="CASE", help=", ".join(CASES)
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--nomadpy", default=f"{sys.prefix}/bin/nomadpy", help="another version's CLI"
    )
    options = parser.parse_args()
    if options.rounds < 1 or set(options.cases) - CASES.keys():
        parser.error(f"needs at least one round, and cases from: {', '.join(CASES)}")
    compose = partner("docker-compose", from_path=False)
    traefik = partner("traefik")
    if not ROOT_ARCHIVE.exists():
        _build_root_archive()
    isolated_host.rerun_inside("bench.running")
    root = Path(tempfile.gettempdir())
    _prepare_host(root)
    ours = _deploy_ours(root, options.nomadpy)
    control = _deploy_control(root, compose, traefik)
    if "logs" in options.cases:
        _report_log_lag(ours)
    for case in options.cases:
        _compare(case, control, ours, options.rounds)


if __name__ == "__main__":
    main()
