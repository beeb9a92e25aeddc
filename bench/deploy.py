"""Time `nomadpy up` next to `docker compose up --build --wait`, for three services that share one build. Needs root.

    ./run bench deploy [CASE...] [--rounds N] [--nomadpy PATH] [--compose PATH]

local   A 400 MB image, with one Docker daemon that builds and runs it.
large   The same with 4 GB.
slow    A 100 MB image, and a server behind a link of 20 Mbit/s with a round trip of 50 ms. Compose uses the server's Docker
        over that link, and its first deploy includes `docker save | gzip | docker load` of the base image.

Each round deploys a new project with a new base image, which gzip shrinks to 40%. The products take turns to go first.
Both wait for the health checks. During a change, one service gets a request every 50 ms. Everything runs on an isolated host.
"""

import argparse
import contextlib
import http.client
import json
import os
import random
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

from bench import isolated_host
from bench.slow_link import SlowLink
from nomadpy.demo.client import until
from nomadpy.demo.dockerd import Docker, make_image, start_private

SIZES_MB = {"local": 400, "large": 4000, "slow": 100}
STEPS = ("first deploy", "no change", "first change", "later change")
_PORTS = {"compose": 18081, "nomadpy": 18080}


def _shell(script: str) -> str:
    return isolated_host.run(["bash", "-eo", "pipefail", "-c", script]).stdout


def _create_project(directory: Path, size_mb: int, port: int) -> None:
    base, source = directory / "base", random.Random(directory.name)
    base.mkdir(parents=True)
    with (base / "libraries").open("wb") as file:
        for _ in range(size_mb * 256):
            file.write(source.randbytes(1600).ljust(4096))
    (base / "Dockerfile").write_text("FROM box:1\nCOPY libraries /\n")
    _shell(f"docker build -q -t base:{directory.name} {base}")
    shutil.rmtree(base)
    command = json.dumps("busybox httpd -f -p 8080 -h /www".split())
    (directory / "Dockerfile").write_text(
        f"FROM base:{directory.name}\nCOPY index.html /www/\nCMD {command}\n"
    )
    check = {"test": "busybox wget -qO- 127.0.0.1:8080", "interval": "1s"}
    service = {"build": ".", "init": True, "restart": "always", "healthcheck": check}
    services = {"web": {**service, "ports": [f"{port}:8080"]}, "api": service, "worker": service}
    (directory / "compose.yaml").write_text(json.dumps({"services": services}))
    os.sync()


def _page(port: int) -> str:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request("GET", "/")
        return connection.getresponse().read().decode()
    return ""


@contextlib.contextmanager
def _visitor(product: str, failures: Counter[str]) -> Iterator[None]:
    done = threading.Event()

    def visit() -> None:
        while not done.wait(0.05):
            failures[product] += _page(_PORTS[product]) not in STEPS

    thread = threading.Thread(target=visit)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


class _Site:
    """A one-host cluster, and the commands that deploy to it."""

    def __init__(self, options: argparse.Namespace, cleanup: contextlib.ExitStack) -> None:
        self.root, self.failures = Path(options.inside), Counter[str]()
        self._ours, self._compose = shlex.quote(options.nomadpy), shlex.quote(options.compose)
        self._remote = ""
        builder = server = start_private(self.root / "server")
        cleanup.callback(server.close)
        os.environ.update(DOCKER_HOST=server.endpoint, DOCKER_BUILDKIT="0", COMPOSE_BAKE="false")
        _shell(f"{self._ours} cluster init -no-service -data-dir={self.root}/node")
        for word in shlex.split((self.root / "node/config/admin.env").read_text(), comments=True):
            if "=" in word:
                os.environ[word.partition("=")[0]] = word.partition("=")[2]
        _shell(f"{self._ours} network enable -allow-unencrypted")
        if options.cases == ["slow"]:
            link, api = SlowLink(20, 0.05), urlsplit(os.environ["NOMAD_ADDR"])
            os.environ["NOMAD_ADDR"] = (
                f"https://127.0.0.1:{link.relay((api.hostname or '', api.port or 0))}"
            )
            self._remote = (
                f"DOCKER_HOST=tcp://127.0.0.1:{link.relay(server.endpoint.removeprefix('unix://'))}"
            )
            builder = self._start_laptop()
            cleanup.callback(builder.close)
        make_image(builder, "box:1")

    def _start_laptop(self) -> Docker:
        _shell("ip link add laptop0 type bridge; ip address add 192.168.78.1/24 dev laptop0")
        endpoint = os.environ["DOCKER_HOST"] = "unix:///run/laptop.sock"
        flags = f"-H {endpoint} --exec-root /run/laptop --pidfile /run/laptop.pid --bridge laptop0 --iptables=false"
        daemon = subprocess.Popen(
            ["dockerd", f"--data-root={self.root}/laptop", *flags.split()],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        until(Path("/run/laptop.sock").exists, seconds=60, what="dockerd")
        return Docker(endpoint, daemon)

    def deploy(self, product: str, project: Path, step: str) -> float:
        """Return the seconds that a step takes, after checking that it took effect."""
        if step != "no change":
            (project / "index.html").write_text(step)
        command = f"{self._ours} up"
        if product == "compose":
            command = f"{self._remote} {self._compose} up -d --build --wait"
            if self._remote and step == STEPS[0]:
                command = f"docker save base:{project.name} | gzip | {self._remote} docker load; {command}"
        with _visitor(product, self.failures) if step in STEPS[2:] else contextlib.nullcontext():
            began_s = time.monotonic()
            _shell(f"cd {project}; {command} >&2")
            elapsed_s = time.monotonic() - began_s
            expected = (project / "index.html").read_text()
            until(lambda: _page(_PORTS[product]) == expected, seconds=10, what="the new page")
            time.sleep(3)  # Old instances stop after the command has returned.
        return elapsed_s

    def remove(self, product: str, project: Path) -> None:
        """Free the project's port and disk space."""
        program = f"{self._remote} {self._compose}" if product == "compose" else self._ours
        _shell(f"cd {project}; {program} down")
        _shell("docker images -q --filter since=box:1 | sort -u | xargs docker rmi -f || true")
        for image in json.loads(_shell(f"{self._ours} image list -json")):
            _shell(f"{self._ours} image delete {image['Reference']} || true")


def _measure(options: argparse.Namespace) -> None:
    [case] = options.cases
    seconds, loads = defaultdict[tuple[str, str], list[float]](list), []
    with contextlib.ExitStack() as cleanup:
        site = _Site(options, cleanup)
        for number in range(options.rounds):
            for product in sorted(_PORTS, reverse=bool(number % 2)):
                project = site.root / f"{product}{number}"
                _create_project(project, SIZES_MB[case], _PORTS[product])
                for step in STEPS:
                    if step == "no change":
                        # Compose's first repeat is several times slower than its later ones.
                        site.deploy(product, project, step)
                    seconds[product, step].append(site.deploy(product, project, step))
                    loads.append(os.getloadavg()[0])
                site.remove(product, project)
    print(
        f"{case}: medians of {options.rounds} rounds, at a load of {min(loads):.1f} to {max(loads):.1f}"
    )
    for step in STEPS:
        theirs, ours = (statistics.median(seconds[product, step]) for product in _PORTS)
        print(
            f"  {step:<16} Compose {theirs:6.2f} s  nomadpy {ours:6.2f} s  ratio {theirs / ours:.2f}"
        )
    print(
        f"  failed requests  Compose {site.failures['compose']:6}    nomadpy {site.failures['nomadpy']:6}"
    )


def main() -> None:
    """Run each case on a host of its own."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("cases", nargs="*", default=list(SIZES_MB), metavar="CASE")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--nomadpy", default=f"{sys.prefix}/bin/nomadpy", type=os.path.abspath)
    parser.add_argument("--compose", default=shutil.which("docker-compose"), type=os.path.abspath)
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.compose or options.rounds < 1 or set(options.cases) - SIZES_MB.keys():
        parser.error(f"needs --compose, at least one round, and cases among {', '.join(SIZES_MB)}")
    if options.inside and isolated_host.is_inside():
        _measure(options)
        return
    for case in options.cases:
        with tempfile.TemporaryDirectory(prefix="nomadpy-bench-") as directory:
            Path(directory).chmod(0o755)
            flags = [
                f"--{name}={getattr(options, name)}" for name in ("rounds", "nomadpy", "compose")
            ]
            print(
                isolated_host.run_module("bench.deploy", case, f"--inside={directory}", *flags),
                flush=True,
            )


if __name__ == "__main__":
    main()
