"""Deploy the stack files on one orchestrator in the sandbox, and observe their containers through Docker."""

import contextlib
import json
import os
import platform
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from tests.compare.agent import NODE_IP, WAIT_S
from tests.compare.programs import NOMADPY
from tests.compare.registry import Observations
from tests.compare.sandbox import serve
from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.waiting import wait

STACKS = Path(__file__).with_name("stacks")
_SETTLE_S = 3
_ID = re.compile(r"\b([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-z]{25})\b")
_SHORT_ID = re.compile(r"\b([0-9a-f]{12}|[0-9a-f]{8})\b")
_LOOKUP = """
for domain in "" $(busybox sed -n 's/^search //p' /etc/resolv.conf); do
  busybox timeout 1 busybox nslookup -type=a {name}.$domain 2>&1 | busybox grep -A1 ^Name: &
done; wait"""
"""BusyBox's nslookup does not apply search domains as the C library does, so this tries all of them."""
_CONFIG = """
plugin "docker" {{
  config {{
    endpoint = "{endpoint}"
  }}
}}
client {{
  network_interface = "eth0"
  cpu_total_compute = 100000
  options {{
    "dns.forward" = "none"
  }}
}}
"""


class Host:
    """Runs commands against the sandbox's Docker, and the cluster on it."""

    def __init__(self, directory: Path, docker: PrivateDocker) -> None:
        self.directory = directory
        self.environment = {
            name: value for name, value in os.environ.items() if not name.startswith("NOMAD_")
        }
        self.environment["DOCKER_HOST"] = docker.endpoint
        self.environment["NOMADPY_CONFIG_DIR"] = str(directory / "contexts")

    def run(self, *words: str, **variables: str) -> str:
        done = subprocess.run(
            words, env=self.environment | variables, capture_output=True, text=True, timeout=300
        )
        if done.returncode:
            raise OSError(f"{' '.join(words)} failed:\n{done.stdout}{done.stderr}")
        return done.stdout

    def shell(self, container: str, script: str) -> str:
        return self.run("docker", "exec", container, "sh", "-c", f"{script}; true").strip()

    def start_swarm(self) -> list[str]:
        """Return the program that has `stack deploy`."""
        self.run("docker", "swarm", "init", "--advertise-addr", NODE_IP)
        return ["docker"]

    def start_nomadpy(self) -> list[str]:
        data = self.directory / "node"
        (data / "config").mkdir(parents=True)
        config = _CONFIG.format(endpoint=self.environment["DOCKER_HOST"])
        (data / "config" / "compare.hcl").write_text(config)
        flags = ["-no-service", "-node", "probe-host", "-bind", NODE_IP, "-data-dir", str(data)]
        self.run(*NOMADPY, "cluster", "init", *flags)
        for line in (data / "config" / "admin.env").read_text().splitlines():
            name, _, value = line.removeprefix("export ").partition("=")
            if name.startswith("NOMAD_"):
                self.environment[name] = value
        self.run(*NOMADPY, "network", "enable", "-allow-unencrypted")
        status = [*NOMADPY, "node", "status", "-self", "-verbose"]
        wait(lambda: "cluster.backend" in self.run(*status), "the network", ignoring=OSError)
        return NOMADPY


class Stack:
    """A file in `stacks/`. Its `x-probe` has the names to resolve, and the commands to run in each service."""

    def __init__(self, host: Host, name: str) -> None:
        self._host = host
        self._name = name
        self._path = STACKS / f"{name}.yml"
        document = yaml.safe_load(self._path.read_text())
        self._services = document["services"]
        self._probe = document["x-probe"]

    def deploy(self, program: list[str], image: str) -> None:
        """Deploy every round with the same command line, and wait for its containers."""
        override = self._host.directory / f"{self._name}.json"
        for number in range(1, self._probe.get("rounds", 1) + 1):
            services = {name: self._defaults(name, image, number) for name in self._services}
            override.write_text(json.dumps({"version": "3.8", "services": services}))
            flags = ["--with-registry-auth", "--resolve-image", "never", "--prune", "--detach"]
            command = [*program, "stack", "deploy", *flags, "-c", f"{self._path},{override}"]
            self._host.run(*command, self._name, ROUND=str(number))
            wait(lambda number=number: self._runs(number), f"the stack {self._name}", WAIT_S)

    def _defaults(self, name: str, image: str, round_number: int) -> dict:
        service = {
            "image": image,
            "labels": {f"probe.{self._name}": name, "probe.round": str(round_number)},
            "stop_grace_period": "1s",
            "deploy": {"resources": {"limits": {"memory": "32M"}}},
        }
        if "command" not in self._services[name]:
            service["command"] = ["httpd", "-f", "-p", "8080"]
        return service

    def _containers(self, *labels: str) -> dict[str, str]:
        """Return the service of each running container."""
        filters = [f"--filter=label={label}" for label in (f"probe.{self._name}", *labels)]
        columns = f'{{{{.ID}}}} {{{{.Label "probe.{self._name}"}}}}'
        lines = self._host.run("docker", "ps", *filters, "--format", columns).splitlines()
        return dict(line.split() for line in lines)

    def _runs(self, round_number: int) -> bool:
        count = sum(spec.get("deploy", {}).get("replicas", 1) for spec in self._services.values())
        current = self._containers(f"probe.round={round_number}")
        return len(current) == len(self._containers()) == count

    def observe(self) -> Observations:
        """Return what the containers see, by SERVICE/SUBJECT. Each value has one entry for each replica."""
        containers = self._containers()
        owners = {
            address: f"{service}@{self._host.shell(container, 'echo $SLOT')}".rstrip("@")
            for container, service in containers.items()
            for address in re.findall(
                r"inet ([\d.]+)", self._host.shell(container, "busybox ip -4 address")
            )
        }
        seen = defaultdict(list)
        for container, service in containers.items():
            for key, value in self._view(container, service, owners):
                seen[f"{service}/{key}"].append(_anonymous(value))
        return {key: sorted(values) for key, values in seen.items()}

    def _view(self, container: str, service: str, owners: dict[str, str]) -> Iterator[tuple]:
        yield "hostname", self._host.shell(container, "busybox hostname")
        for line in self._host.shell(container, "env").splitlines():
            name, _, value = line.partition("=")
            yield f"env/{name}", value
        for key, script in self._probe.get("commands", {}).get(service, {}).items():
            yield key, self._host.shell(container, script.replace("$$", "$"))
        with ThreadPoolExecutor(4) as pool:
            names = self._probe.get("names", ())
            for rows in pool.map(lambda name: list(self._reach(container, name, owners)), names):
                yield from rows

    def _reach(self, container: str, name: str, owners: dict[str, str]) -> Iterator[tuple]:
        answer = self._host.shell(container, _LOOKUP.format(name=name))
        addresses = set(re.findall(r"Address: ([\d.]+)", answer))
        targets = sorted(owners.get(address, "virtual") for address in addresses)
        yield f"resolves/{name}", " ".join(targets)
        # Swarm's virtual addresses need IPVS, which not every kernel has.
        if "virtual" not in targets:
            request = f"busybox timeout 3 busybox wget -O- http://{name}:8080/absent 2>&1"
            response = self._host.shell(container, request) if targets else ""
            yield f"connects/{name}", "yes" if "404" in response else "no"

    def settled(self, expected: Observations) -> Observations:
        """Observe until nothing changes and, for at most 20 seconds, until every expected name resolves."""
        history = [self.observe()]
        names = [key for key, values in expected.items() if "/resolves/" in key and all(values)]

        def is_settled() -> bool:
            history.append(self.observe())
            return history[-1] == history[-2] and all(all(history[-1][key]) for key in names)

        with contextlib.suppress(TimeoutError):
            wait(is_settled, "a stable view", 20, every_s=_SETTLE_S)
        return history[-1]


def _anonymous(text: str) -> str:
    text = _SHORT_ID.sub("<short ID>", _ID.sub("<ID>", text))
    return text.replace(platform.machine(), "<machine>")


def _main(directory: Path, request: dict) -> dict:
    # The sandbox's DNS server does not exist, and Swarm would wait for it at every search domain.
    flags = ("--dns=127.0.0.1", "--dns-search=.") if request["is_swarm"] else ()
    docker = PrivateDocker(live_restore=False, flags=flags)
    try:
        docker.start()
        import_image(docker.socket)
        host = Host(directory, docker)
        program = host.start_swarm() if request["is_swarm"] else host.start_nomadpy()
        image = IMAGE
        if request["is_swarm"]:
            # Swarm asks a registry at every start of an image that has a name.
            image = host.run("docker", "image", "inspect", "-f", "{{.Id}}", IMAGE).strip()
        stacks = {name: Stack(host, name) for name in request["stacks"]}
        for stack in stacks.values():
            stack.deploy(program, image)
        return {name: stack.settled(request["stacks"][name]) for name, stack in stacks.items()}
    finally:
        docker.remove()


if __name__ == "__main__":
    sys.exit(serve(_main))
