"""Measure two waits: the first request to a service that was scaled to zero, and `up` after a one-line change.

    ./run bench waits IMAGE [--rounds N]

Run it on the only host of a test cluster, logged in. IMAGE is a local BusyBox image. Each round also times `docker run`
until the same server responds. It uses ports 18080 and 18081, and a job and a stack whose names start with `bench-`.
"""

import argparse
import contextlib
import http.client
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from bench.start import nomadpy
from nomadpy.demo.client import until

_PROXY_PORT, _DOCKER_PORT = 18080, 18081
_SERVER = ("httpd", "-f", "-h", "/bin")
_JOB = """job "bench-wake" {
  group "web" {
    count = 0
    network {
      port "http" { to = 80 }
    }
    update { min_healthy_time = "0s" }
    scaling {
      min = 0
      max = 1
      policy {
        evaluation_interval = "1s"
        cooldown            = "3s"
        check "load" {
          source = "proxy"
          query  = "avg_connections"
          strategy "target-value" { target = 10 }
        }
      }
    }
    service {
      name     = "bench-wake"
      port     = "http"
      provider = "nomad"
      proxy { port = %d }
      check {
        type     = "http"
        path     = "/busybox"
        method   = "HEAD"
        interval = "10s"
        timeout  = "2s"
      }
    }
    task "bench-wake" {
      driver      = "docker"
      kill_signal = "SIGKILL"
      config {
        image = "%s"
        args  = ["httpd", "-f", "-h", "/bin"]
        ports = ["http"]
      }
    }
  }
}
"""
_COMPOSE = """name: bench-up
services:
  web:
    build: .
    command: httpd -f -h /bin
    stop_signal: SIGKILL
    expose: [80]
"""

Results = Iterator[tuple[str, float]]


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"`{' '.join(command)}` failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def _responds(port: int) -> bool:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as client:
        try:
            client.request("HEAD", "/busybox")
            return client.getresponse().status == 200
        except OSError:
            return False


def _first_requests(image: str, rounds: int) -> Results:
    Path("job.hcl").write_text(_JOB % (_PROXY_PORT, image))
    _run(nomadpy(), "job", "run", "-detach", "job.hcl")
    try:
        for _ in range(rounds):
            until(
                lambda: not _run("docker", "ps", "-qf", "name=bench-wake"),
                seconds=90,
                what="a count of 0",
                every_s=1,
            )
            started = time.monotonic()
            container = _run(
                "docker", "run", "-dp", f"127.0.0.1:{_DOCKER_PORT}:80", image, *_SERVER
            )
            until(lambda: _responds(_DOCKER_PORT), seconds=30, what="a response", every_s=0.005)
            yield "docker run, until it responds", time.monotonic() - started
            _run("docker", "rm", "-f", container.strip())
            time.sleep(3)
            started = time.monotonic()
            if not _responds(_PROXY_PORT):
                status = _run(nomadpy(), "job", "status", "bench-wake")
                raise SystemExit(f"The first request failed.\n{status}")
            yield "First request from zero", time.monotonic() - started
    finally:
        _run(nomadpy(), "job", "stop", "-purge", "bench-wake")


def _updates(image: str, rounds: int) -> Results:
    Path("compose.yaml").write_text(_COMPOSE)
    Path("Dockerfile").write_text(f"FROM {image}\nCOPY version /version\n")
    try:
        for number in range(rounds + 1):
            Path("version").write_text(str(time.time_ns()))
            started = time.monotonic()
            _run(nomadpy(), "up", "-monitor=false")
            if number:
                yield "up after a change", time.monotonic() - started
    finally:
        _run(nomadpy(), "stack", "rm", "bench-up")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("image")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        for work in (_first_requests, _updates):
            results = defaultdict(list)
            for name, seconds in work(options.image, options.rounds):
                results[name].append(seconds)
            for name, times in results.items():
                print(
                    f"{name}: {statistics.median(times):.2f}s ({min(times):.2f} to {max(times):.2f})"
                )


if __name__ == "__main__":
    main()
