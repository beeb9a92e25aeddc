"""The reference applications in tests/drill/reference, which any drill can deploy with nomadpy or with Docker Compose.

Django.build_images(site.laptop.host)
django = Django(OnCluster(site))
django.deploy()
with django.traffic() as requests:
    django.update()
"""

import contextlib
import dataclasses
import http.client
import itertools
import json
import secrets
import shutil
import socket
import time

from nomadpy.demo.client import ApiError
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.application_images import build_images
from tests.support.drill.drill_load import Stream
from tests.support.partners import partner
from tests.support.waiting import wait

FILES = ROOT / "tests/drill/reference"
_TIMEOUT_S = 65
_PAUSE_S = 0.5


@dataclasses.dataclass
class StepResult:
    """One row of the drill's table."""

    application: str
    platform: str
    step: str
    times: int
    writes_sent: int
    writes_failed: int
    slowest_write_s: float


class OnCluster:
    """Runs an application on a default site's cluster."""

    name = "nomadpy"
    program = "nomadpy"

    def __init__(self, site):
        self.laptop = site.laptop
        self.hosts = site.running_hosts
        self._tls = site.tls

    def connect(self, host, host_name):
        with socket.create_connection((host.address, 443), _TIMEOUT_S) as plain:
            return self._tls.wrap_socket(plain, server_hostname=host_name)

    def up(self, application):
        return application.type_in("up")

    def restart(self, application):
        application.type_in(f"restart {application.server}")

    def roll_back(self, application):
        application.type_in("rollback")

    def container_filter(self, service):
        return f"name=^{service}-[0-9a-f-]{{36}}$"


class OnCompose:
    """Runs an application with Docker Compose on the laptop, as the control."""

    name = "compose"
    _PORT = 8080

    def __init__(self, laptop):
        self.laptop = laptop
        self.program = f"{partner('docker-compose', from_path=False)} --progress quiet"

    def hosts(self):
        return [self.laptop.host]

    def connect(self, host, _host_name):
        return socket.create_connection((host.address, self._PORT), _TIMEOUT_S)

    def up(self, application):
        service, port = application.entry
        override = {"services": {service: {"ports": [f"{self._PORT}:{port}"]}}}
        (application.directory / "compose.override.yaml").write_text(json.dumps(override))
        output = application.type_in("up --detach --build")
        self._reload_proxy(application)
        return output

    def restart(self, application):
        application.type_in(f"restart {application.server}")
        self._reload_proxy(application)

    def _reload_proxy(self, application):
        """nginx keeps the address that it resolved at its start, and a new or restarted container may get another."""
        service, _ = application.entry
        if service == "nginx":
            application.type_in("kill --signal HUP nginx")

    def roll_back(self, application):
        self.up(application)

    def container_filter(self, service):
        return f"label=com.docker.compose.service={service}"


class ReferenceApplication:
    """Stores a number for `POST items_path?number=N`, and lists the numbers for a GET. ledger: the acknowledged ones.

    code: the directory that is built. server: the service that runs it. entry: the exposed service and its port.
    """

    items_path = "/items"
    uploads_path = ""
    server = "web"
    entry = ("nginx", 80)
    packages = ""

    @classmethod
    def build_images(cls, host):
        """Create the images on a host that already has the default drill's. The downloads are cached."""
        if cls.packages:
            build_images(host, cls.packages, cls.images)

    def __init__(self, platform):
        self.name = type(self).__name__.lower()
        self.platform = platform
        self.directory = platform.laptop.host.home / f"on-{platform.name}" / self.name
        shutil.copytree(FILES / self.name, self.directory)
        (self.directory / ".env").write_text(f"PASSWORD={secrets.token_hex()}\n")
        self.release = 1
        self.ledger = set()
        self._numbers = itertools.count(1)

    def type_in(self, arguments, *, fails=False):
        """Run `nomadpy` or `docker-compose` in the application's directory, and return the output."""
        command = f"cd {self.directory} && {self.platform.program} {arguments}"
        return self.platform.laptop.type_in(command, fails=fails)

    def deploy(self):
        self.platform.up(self)
        self.install()
        self._wait_for_release()

    def install(self):
        """Do what its owner does once, after the first start."""

    def update(self):
        """Deploy a change to the code, and return the output."""
        self._set_release(self.release + 1)
        with self.busy_worker():
            output = self.platform.up(self)
        self._wait_for_release()
        return output

    def restart(self):
        self.platform.restart(self)

    def roll_back(self):
        self._set_release(self.release - 1)
        with self.busy_worker():
            self.platform.roll_back(self)
        self._wait_for_release()

    def busy_worker(self):
        """Return a context manager that gives the worker a task, and checks that it finishes."""
        return contextlib.nullcontext()

    def _set_release(self, release):
        self.release = release
        (self.directory / self.code / "release").write_text(str(release))

    def _wait_for_release(self):
        for host in self.platform.hosts():
            wait(
                lambda host=host: (
                    self.request("GET", self.items_path, host)[0] == str(self.release)
                ),
                f"release {self.release} of {self.name} through {host.name}",
            )

    def request(self, method, path, host=None):
        """Send one request without retries, and return the release and the body. Raises ApiError unless it succeeds."""
        host_name = f"{self.name}.example"
        try:
            with contextlib.closing(http.client.HTTPConnection(host_name)) as connection:
                connection.sock = self.platform.connect(host or self.platform.hosts()[0], host_name)
                connection.request(method, path)
                response = connection.getresponse()
                body = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise ApiError(f"{method} {path}: {error!r}") from error
        if response.status != 200:
            raise ApiError(f"{method} {path}: {response.status} {body[:120]!r}")
        return response.headers["X-Release"], body

    def write(self, host=None, _position=0):
        """Store the next number, and download its upload if the application has uploads."""
        number = next(self._numbers)
        self.request("POST", f"{self.items_path}?number={number}", host)
        self.ledger.add(number)
        if self.uploads_path:
            _, body = self.request("GET", f"{self.uploads_path}/{number}.txt", host)
            if body != str(number):
                raise ApiError(f"upload {number} contains {body[:120]!r}")

    def lost_writes(self):
        acknowledged = set(self.ledger)
        _, body = self.request("GET", self.items_path)
        return acknowledged - set(map(int, body.split()))

    @contextlib.contextmanager
    def traffic(self, clients=3):
        """Write through every host during the block, and until writes succeed again. Yields a list that then has the requests."""
        requests = []
        with contextlib.ExitStack() as running:
            streams = [Stream(self.write, self.platform.hosts, _PAUSE_S) for _ in range(clients)]
            for stream in streams:
                running.callback(stream.stop)
            streams[0].wait_until_steady()
            started = time.time()
            yield requests
            streams[0].wait_until_steady()
        requests += [sent for stream in streams for sent in stream.requests if sent.ended > started]

    def container(self, service):
        """Return the host and ID of a service's only container, according to Docker."""
        listing = f"docker ps -qf '{self.platform.container_filter(service)}'"
        (container,) = (
            (host, name) for host in self.platform.hosts() for name in host.run(listing).split()
        )
        return container


class Django(ReferenceApplication):
    """Its web service and worker share their volumes, so its versions overlap."""

    code = "app"
    uploads_path = "/media"
    packages = "python3-django,gunicorn,celery,python3-redis,python3-psycopg2,postgresql,nginx"
    images = ("python:local", "nginx:local", "postgres:17")

    @contextlib.contextmanager
    def busy_worker(self):
        name = secrets.token_hex(4)
        self.request("POST", f"/exports/{name}")
        wait(lambda: self.request("GET", f"/media/{name}.started"), "the worker to start its task")
        yield
        wait(
            lambda: self.request("GET", f"/media/{name}.finished"), "the worker to finish its task"
        )


class WordPress(ReferenceApplication):
    """Its volume holds code, so PHP-FPM stops first while nginx's connections wait."""

    code = "plugin"
    server = "wordpress"
    uploads_path = "/wp-content/uploads"
    packages = "wordpress,php-fpm,php,php-mysql,mariadb-server,nginx"
    images = ("wordpress:local", "nginx:local", "mariadb:local")

    def install(self):
        wait(lambda: self.request("GET", "/wp-admin/install.php"), "the installer")
        assert "Installed" in self.type_in("run --rm -T install")


class Sentinel(ReferenceApplication):
    """Three Redis servers, three Sentinels and a web service. It needs only the default drill's images."""

    code = "web"
    items_path = "/cgi-bin/items"
    entry = ("web", 8080)
    servers = ("redis-1", "redis-2", "redis-3")
    sentinels = ("sentinel-1", "sentinel-2", "sentinel-3")

    def redis_cli(self, service, arguments):
        host, container = self.container(service)
        return host.run(f"docker exec {container} redis-cli {arguments}")

    def wait_for_primary(self):
        """Return the primary, once it has two replicas and every Sentinel counts exactly those."""
        return wait(self._settled_primary, "one primary with two replicas", every_s=2)

    def _settled_primary(self):
        states = {name: self.redis_cli(name, "info replication") for name in self.servers}
        primaries = [name for name, state in states.items() if "role:master" in state]
        if len(primaries) != 1 or states[primaries[0]].count("state=online") != 2:
            raise ApiError(str(states))
        for name in self.sentinels:
            view = self.redis_cli(name, "-p 26379 info sentinel")
            if "status=ok" not in view or "slaves=2,sentinels=3" not in view:
                raise ApiError(f"{name}: {view}")
        return primaries[0]

    def fail_over(self):
        """Freeze the primary until another server takes writes, and wait for it to return as a replica."""
        former = self.wait_for_primary()
        host, container = self.container(former)
        host.run(f"docker pause {container}")
        try:
            wait(lambda: self.write() or True, "a write to the next primary")
        finally:
            host.run(f"docker unpause {container}")
        assert self.wait_for_primary() != former

    def addresses(self):
        """Return each server's own IP address."""
        containers = map(self.container, self.servers)
        return [host.run(f"docker exec {name} hostname -i").strip() for host, name in containers]

    def update_servers(self):
        """Replace every server and Sentinel, as a new image would, and wait until writes succeed."""
        file = self.directory / "compose.yaml"
        anchor = "x-redis: &redis\n"
        file.write_text(file.read_text().replace(anchor, f"{anchor}  environment: [TZ=UTC]\n"))
        self.platform.up(self)
        wait(lambda: self.write() or True, "a write to the updated servers")
        self.wait_for_primary()
