"""The default drill's site: what the README's two commands create, and the frame that checks each step."""

import contextlib
import dataclasses
import json
import re
import secrets
import shutil
import time

from jepsen_style.lab import disks
from jepsen_style.lab.lab import running_lab
from jepsen_style.lab.lan import GATEWAY, GATEWAY6

from nomadpy.agent.drivers.docker.files.kept_containers import FILES_LABEL
from nomadpy.demo.client import ApiError
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.held_connections import HeldConnections
from tests.support.drill.laptop import Laptop
from tests.support.drill.production_checks import ledger_errors
from tests.support.drill.production_client import HOST_NAME, Client, request
from tests.support.drill.production_image import build_stock_images, publish_postgres
from tests.support.registry import running_registry
from tests.support.server.pebble import pebble
from tests.support.waiting import wait

SERVICES = ("web", "worker", "db", "cache")


@dataclasses.dataclass
class StepResult:
    """One row of the drill's table."""

    step: str
    seconds: int
    writes_sent: int
    writes_failed: int
    writes_verified: int
    hung_connections: str


def suite_of(number):
    """The third host runs the oldest supported release, and the others run the current one."""
    return disks.OLDEST_SUITE if number == 3 else disks.SERVER_SUITE


def gateway_for(hosts):
    """Return the address at which all of these hosts reach the lab's own servers."""
    return GATEWAY6 if any(":" in host.address for host in hosts) else GATEWAY


@contextlib.contextmanager
def default_site(logs, *, hosts=3, image="typical", record=print, rent=None):
    """Yield a site whose hosts are rented but not yet set up. `deploy` does the rest.

    rent: given the laptop, returns a context manager for the hosts, which are otherwise on the lab's LAN.
    """

    def on_the_lan(laptop):
        return contextlib.nullcontext(
            [laptop.rent_server(f"h{n}", image, suite=suite_of(n)) for n in range(1, hosts + 1)]
        )

    print(f"The hosts' journals are in {logs}")
    with running_lab(logs) as lab, running_registry(GATEWAY, 5000, tls=True) as registry:
        laptop = Laptop(lab, "notes", public_ca=registry.ca_file)
        with (
            (rent or on_the_lan)(laptop) as servers,
            pebble(
                80, lifetime_s=86400, address=servers[0].address, bind=gateway_for(servers)
            ) as acme,
            contextlib.closing(DefaultSite(lab, laptop, servers, acme, registry, record)) as site,
        ):
            yield site


class DefaultSite:
    """init_command, up_command: the README's commands, with the addresses of these hosts.

    database_images: every image that the database's tag has named in the registry, oldest first.
    """

    allows_vxlan = True
    add_command = ""
    terminals = ()

    def __init__(self, lab, laptop, hosts, acme, registry, record):
        self.lab, self.laptop, self.hosts, self.project = lab, laptop, hosts, laptop.project
        self.tls, self.password, self.release = acme.trusting_context(), secrets.token_hex(), "1"
        self.client, self.is_reusable = None, False
        self._acme, self._record = acme, record
        self.init_command, self.up_command = _readme_commands(hosts)
        shutil.copytree(ROOT / "tests/drill/notes", self.project, dirs_exist_ok=True)
        (self.project / ".env").write_text(f"DB_PASSWORD={self.password}\n")
        build_stock_images(laptop.host)
        self.registry, self.database_images = registry, []
        self.publish_database()

    def publish_database(self):
        """Move the database's tag to a new image that only the registry has, and return that image."""
        name, version = f"{self.registry.host}/postgres", len(self.database_images) + 1
        self.database_images.append(publish_postgres(self.laptop.host, name, version))
        return self.database_images[-1]

    def wait_for_image_copies(self):
        def states():
            return {row["Copy"] for row in self.get("/v1/images/stack/notes")}

        wait(lambda: states() == {"stored"}, "the cluster's copy of the database's image")

    def running_database_image(self):
        """Return the image ID of the database's container, according to Docker, without the layers of its own files."""
        (host,) = self.hosts_of("db")
        (container,) = host.run("docker ps -qf 'name=^db-[0-9a-f-]{36}$'").split()
        image = host.run("docker inspect -f '{{.Image}}' " + container).strip()
        while FILES_LABEL in host.run("docker inspect -f '{{json .Config.Labels}}' " + image):
            image = host.run("docker inspect -f '{{.Parent}}' " + image).strip()
        return image

    def use_cluster_add(self):
        """Have `cluster add` set up the hosts after the first, each as a server and a client."""
        others = " ".join(f"root@{host.address}" for host in self.hosts[1:])
        self.init_command = self.init_command.replace(f" {others}", "")
        self.add_command = f"nomadpy cluster add -server -client {others}"

    def create_cluster(self):
        self.laptop.type_in(self.init_command)
        self.adapt_to_lab()
        if self.add_command:
            self.laptop.type_in(self.add_command)

    def adapt_to_lab(self):
        """Apply the only settings that the README lacks: the CA is pebble, and not every kernel has WireGuard."""
        shutil.copy(self._acme.ca_file, self.laptop.host.home / "pebble.pem")
        self.nomadpy(
            f"cluster set acme.directory='{self._acme.directory}' acme.ca_pem=@../pebble.pem"
        )
        if self.allows_vxlan:
            self.nomadpy("network enable -allow-unencrypted")
            wait(
                lambda: (
                    not any(node["Problem"] for node in self.get("/v1/network/status")["Nodes"])
                ),
                "every host to join the cluster network",
            )

    def deploy(self, *, on_terminal=False):
        """Create the cluster, deploy the application, and start the client. on_terminal: and keep the `terminals`."""
        if on_terminal:
            init = self.laptop.type_on_terminal(self.init_command, prompts=["Continue?"])
            self.adapt_to_lab()
            up = self.laptop.type_on_terminal(self.up_command)
            self.terminals = [init, up]
            printed = up.screen.text
        else:
            self.create_cluster()
            printed = self.laptop.type_in(self.up_command)
        assert f"https://{HOST_NAME}" in printed
        self.client = Client(self.running_hosts, self.tls)
        self.wait_until_working()
        self.is_reusable = True

    def close(self):
        if self.client:
            self.client.stop()

    def nomadpy(self, arguments, *, fails=False):
        return self.laptop.type_in(f"nomadpy {arguments}", fails=fails)

    def push_image(self, name):
        """Copy one of the laptop's images to the cluster, and return its reference there."""
        printed = self.nomadpy(f"image push {name}")
        return re.search(r"nomadpy\.internal/\S+@sha256:\w+", printed)[0]

    def get(self, path):
        """Query the API with the laptop's context. Raises ApiError."""
        done = self.laptop.attempt(f"nomadpy operator api -X GET '{path}'", "2>../errors")
        if done.returncode:
            raise ApiError(done.stdout + (self.laptop.host.home / "errors").read_text())
        return json.loads(done.stdout)

    def running_hosts(self):
        return [host for host in self.hosts if host.is_on]

    def hosts_of(self, service):
        """Return the host of each of a service's containers, according to Docker."""
        listing = "docker ps --format '{{.Names}}'"
        return [
            host
            for host in self.running_hosts()
            for name in host.run(listing).split()
            if re.fullmatch(rf"{service}-[0-9a-f-]{{36}}", name)
        ]

    def change_code(self):
        """Change the application's source. The step must end with this release being served."""
        self.release = str(int(self.release) + 1)
        (self.project / "release").write_text(self.release)

    @contextlib.contextmanager
    def step(self, name, *, outage=False):
        """Run the body while the client writes, wait for the site to recover automatically, and check it.

        outage: whether requests may fail.
        """
        self.is_reusable = False
        print(f"{time.strftime('%X')} Step: {name}", flush=True)
        with contextlib.closing(HeldConnections(self.running_hosts(), self.tls)) as held:
            started, boot_ids = time.time(), self._boot_ids()
            yield
            self.wait_until_working()
            seconds = round(time.time() - started)
            rebooted = {host for host, _ in boot_ids.items() - self._boot_ids().items()}
            hung = [
                f"{kind} to {host.name}"
                for (kind, host), outcome in held.use(rebooted).items()
                if outcome == "hangs"
            ]
        acknowledged, requests = list(self.client.ledger), self.client.since(started)
        failed = [sent.error for sent in requests if sent.error]
        self._record(
            StepResult(
                name,
                seconds,
                len(requests),
                len(failed),
                len(acknowledged),
                ", ".join(hung) or "none",
            )
        )
        assert not ledger_errors(acknowledged, self.client.stored())
        assert not ledger_errors(acknowledged, self.client.stored("uploads"))
        assert outage or not failed, failed
        assert not hung, hung
        self.is_reusable = True

    def wait_until_working(self):
        """Wait until every service does its work, and the cluster tolerates the next fault."""
        for host in self.running_hosts():
            wait(
                lambda host=host: request(host, self.tls).release == self.release,
                f"release {self.release} through {host.name}",
            )
        wait(self.has_every_host, "every host to be a healthy voter and a ready node")
        for service in SERVICES:
            wait(lambda s=service: len(self.hosts_of(s)) == 1, f"one container of {service}")
        wait(self._processes_jobs, "the worker to process a job")
        if self.client:
            self.client.wait_until_steady()

    def _boot_ids(self):
        command = "cat /proc/sys/kernel/random/boot_id"
        return {host: host.run(command) for host in self.running_hosts()}

    def has_every_host(self):
        servers = self.get("/v1/operator/autopilot/health")["Servers"]
        voters = sum(server["Voter"] and server["Healthy"] for server in servers)
        ready = sum(node["Status"] == "ready" for node in self.get("/v1/nodes"))
        return voters == ready == len(self.running_hosts())

    def _processes_jobs(self):
        with contextlib.closing(HeldConnections(self.running_hosts(), self.tls)) as held:
            return set(held.use().values()) == {"works"}


def _readme_commands(hosts):
    block = r"^(nomadpy cluster init .*)\n(nomadpy up.*)$"
    init, up = re.search(block, (ROOT / "README.md").read_text(), re.MULTILINE).groups()
    return re.sub(r"( root@\S+)+", "".join(f" root@{host.address}" for host in hosts), init), up
