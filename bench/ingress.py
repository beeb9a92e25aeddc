"""The ingress, next to a hand-configured HAProxy with the same certificate and backends.

    ./run bench ingress [--seconds 1] [--rounds 15] [--routes 100]

The hand-written configuration is what an operator would write for one site: routing by host name, X-Forwarded-For and
X-Forwarded-Proto, and `option httplog` to a file. The ingress runs its generated configuration, with `--routes` routes and its access log.
`h2load` sends small requests to each in turn. The ratio is the median of the rounds' ratios, which cancels most of the noise
from other work on the machine. Two more tables compare the ingress with itself once a route has forward auth to a service that approves immediately.
"""

import argparse
import asyncio
import re
import shlex
import statistics
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

import psutil

from bench.proxy import HOST, started
from nomadpy.agent.ingress.configuration import Site, configuration
from nomadpy.agent.ingress.haproxy import Haproxy, Program, find_program
from nomadpy.agent.ingress.settings import IngressSettings
from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports, is_free
from nomadpy.demo.leftovers import end_processes_of
from nomadpy.models.network.certificates import Bundle, Bundles
from nomadpy.models.network.ingress import Route
from nomadpy.models.network.middleware import ForwardAuth, Middleware
from nomadpy.models.nodes.proxy import ProxiedInstance
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.web import issue_from_ca
from nomadpy.runtime.clock import SystemClock

NAME = "site0.example.org"
_DEFAULTS = """defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
"""
_BACKENDS = """global
  nbthread 1
{defaults}frontend app
  bind {host}:{first}
  bind {host}:{second}
  http-request return status 200 content-type text/plain string "hello world"
"""
_MANUAL_CONFIG = """global
  log stdout format raw local0
{defaults}frontend web
  bind {host}:{http}
  bind {host}:{https} ssl crt {pem} alpn h2,http/1.1
  log global
  option httplog
  option forwardfor
  http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
  use_backend site if {{ hdr(host) -i {name} }}
backend site
  balance roundrobin
  server first {host}:{first} check
  server second {host}:{second} check
"""


class Proxy(NamedTuple):
    """A running HAProxy's ports and worker process."""

    http: int
    https: int
    pid: int


def load(proxy: Proxy, *, secure: bool, seconds: int) -> tuple[float, float]:
    """Run h2load once. Returns requests per second, and the proxy's CPU time per request in microseconds."""
    command = (
        ["h2load", f"-D{seconds}", "-c16", "-m4"]
        if secure
        else ["h2load", f"-D{seconds}", "-c64", "--h1"]
    )
    command += [f"--connect-to={HOST}:{proxy.https if secure else proxy.http}"]
    process = psutil.Process(proxy.pid)
    before_s = sum(process.cpu_times()[:2])
    report = subprocess.check_output(
        [*command, f"http{'s' if secure else ''}://{NAME}/"], text=True
    )
    match = re.search(r"status codes: (\d+) 2xx, 0 3xx, 0 4xx, 0 5xx", report)
    if match is None or not int(match[1]):
        raise RuntimeError(f"requests failed:\n{report}")
    count = int(match[1])
    return count / seconds, (sum(process.cpu_times()[:2]) - before_s) / count * 1e6


async def start_ingress(
    directory: Path,
    program: Program,
    pem: str,
    backends: list[int],
    count: int,
    protected: int | None = None,
) -> Proxy:
    """Start HAProxy as the agent does. protected: the number of the route with forward auth; route 0 gets the load."""
    http, https = free_ports(2)
    instances = tuple(
        ProxiedInstance(id="", alloc_id=str(port), address=HOST, port=port) for port in backends
    )
    login = Middleware(forward_auth=ForwardAuth(service="auth", response_headers=["Remote-User"]))
    routes = [
        Route(
            namespace="default",
            service=f"site{number}",
            prefixes=(f"site{number}.example.org/",),
            instances=instances,
            middleware=(login,) if number == protected else (),
            auth_instances=(("auth", instances),) if number == protected else (),
        )
        for number in range(count)
    ]
    site = Site(
        routes=routes,
        bundles=Bundles(
            bundles=[Bundle(host_names=[NAME], pem=pem)], challenge_hosts=[NAME], thumbprint="x"
        ),
        http=[(HOST, http)],
        https=[(HOST, https)],
    )
    haproxy = Haproxy(directory / f"ingress-{http}")
    haproxy.install(program, configuration(site, IngressSettings(), program.host), check=True)
    await haproxy.start(program)
    worker = await haproxy.api.worker()
    assert worker is not None
    return Proxy(http, https, worker.pid)


def measure(
    options: argparse.Namespace,
    ingress: Proxy,
    by_hand: Proxy,
    names: tuple[str, str] = ("Ingress", "By hand"),
) -> None:
    """Print the table."""
    print("\n| Requests | {0}, per second | {1} | Ratio | {0}, CPU µs | {1} |".format(*names))
    print("|---|---|---|---|---|---|")
    for title, secure in (("HTTP/2 with TLS", True), ("HTTP/1.1", False)):
        rounds = []
        for number in range(options.rounds):
            order = (ingress, by_hand) if number % 2 else (by_hand, ingress)
            by_proxy = {
                proxy: load(proxy, secure=secure, seconds=options.seconds) for proxy in order
            }
            rounds.append(
                (
                    *by_proxy[ingress],
                    *by_proxy[by_hand],
                    by_proxy[ingress][0] / by_proxy[by_hand][0],
                )
            )
        rate, cpu, hand_rate, hand_cpu, ratio = map(statistics.median, zip(*rounds, strict=True))
        print(
            f"| {title} | {rate:,.0f} | {hand_rate:,.0f} | {ratio:.0%} | {cpu:.1f} | {hand_cpu:.1f} |",
            flush=True,
        )


def compare(options: argparse.Namespace, directory: Path, program: Program) -> None:
    """Start the backends and both proxies, and measure."""
    now_ns = SystemClock().now_ns()
    pair = issue_from_ca(*create_ca("bench", 365, now_ns=now_ns), NAME, now_ns=now_ns)
    pem = pair.chain_pem + pair.key_pem.decode()
    (directory / "site.pem").write_text(pem)
    ports = dict(zip(("first", "second", "http", "https"), free_ports(4), strict=True))
    values = {"defaults": _DEFAULTS, "host": HOST, "name": NAME, "pem": directory / "site.pem"}
    for name, text in (("backends", _BACKENDS), ("by-hand", _MANUAL_CONFIG)):
        (directory / f"{name}.cfg").write_text(text.format(**values, **ports))
    by_hand = shlex.join([program.path, "-db", "-f", f"{directory}/by-hand.cfg"])
    with (
        started(program.path, "-db", "-f", f"{directory}/backends.cfg"),
        started("sh", "-c", f"exec {by_hand} >> {shlex.quote(f'{directory}/by-hand.log')}") as pid,
    ):
        until(lambda: not any(map(is_free, ports.values())), seconds=20, what="the listeners")
        backends = [ports["first"], ports["second"]]
        ingress = asyncio.run(start_ingress(directory, program, pem, backends, options.routes))
        measure(options, ingress, Proxy(ports["http"], ports["https"], pid))
        for title, protected in (("Forward auth on another route", 1), ("Forward auth", 0)):
            other = asyncio.run(
                start_ingress(directory, program, pem, backends, options.routes, protected)
            )
            measure(options, other, ingress, (title, "No middleware"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--routes", type=int, default=100)
    options = parser.parse_args()
    program = find_program("")
    if program is None:
        parser.error("HAProxy is not installed")
    with tempfile.TemporaryDirectory(prefix="nomadpy-bench-ingress-") as name:
        try:
            compare(options, Path(name), program)
        finally:
            end_processes_of(Path(name))


if __name__ == "__main__":
    main()
