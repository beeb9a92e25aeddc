"""Five applications that others wrote, the commands that their owners type, and the measurement of one step."""

import contextlib
import dataclasses
import itertools
import secrets
import shutil
import time

from jepsen_style.lab.lab import on_each

from tests.support.drill import application_clients as clients
from tests.support.drill.application_images import FILES, build_images
from tests.support.drill.drill_load import Stream
from tests.support.partners import partner
from tests.support.waiting import wait

_PAUSE_S = 1


@dataclasses.dataclass
class ApplicationResult:
    """One row of the drill's table. commands: those for this application, and those for the whole cluster."""

    step: str
    application: str
    commands: int
    writes_sent: int
    writes_failed: int
    longest_pause_s: int
    writes_lost: int


@dataclasses.dataclass
class Outcome:
    """A step's failed requests, and the times of its lost writes, by application."""

    failed: dict = dataclasses.field(default_factory=dict)
    lost: dict = dataclasses.field(default_factory=dict)


class Application:
    """ledger: when each number was acknowledged, except for those that an earlier step lost."""

    client_class = clients.Client

    def __init__(self, site):
        self.name, self.commands, self.ledger = type(self).__name__.lower(), 0, {}
        self._site, self.password = site, secrets.token_hex()
        self.directory = shutil.copytree(FILES / self.name, site.laptop.host.home / self.name)
        self.client = self.client_class(
            self.name, lambda: [host.address for host in site.hosts], site.tls, self.password
        )
        self._numbers = itertools.count(1)

    def type_in(self, command, *, fails=False):
        """Like the laptop's `type_in`, but in this application's directory, and safe to call concurrently."""
        self.commands += 1
        started = time.strftime("%X")
        done = self._site.laptop.attempt(f"cd {self.directory} && {command}")
        print(f"{started}-{time.strftime('%X')} {self.name}$ {command}\n{done.stdout}", flush=True)
        assert bool(done.returncode) == fails, f"{command}\n{done.stdout}"
        return done.stdout

    def push(self, image):
        """Return the reference that takes the place of one in a registry."""
        return self.type_in(f"nomadpy image push {image}").split()[-1]

    def edit(self, name, old, new):
        file = self.directory / name
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))

    @contextlib.contextmanager
    def mistake(self, name, right, wrong):
        self.edit(name, right, wrong)
        try:
            yield
        finally:
            self.edit(name, wrong, right)

    def write(self, *_):
        number = next(self._numbers)
        self.client.write(number)
        self.ledger[number] = time.time()

    def take_lost_writes(self):
        """Return the times of the acknowledged writes that are gone, and remove them from the ledger."""
        acknowledged = set(self.ledger)
        (stored,) = wait(lambda: [self.client.stored()], f"the data of {self.name}")
        return [self.ledger.pop(number) for number in sorted(acknowledged - stored)]


class Miniflux(Application):
    """A Compose project with PostgreSQL."""

    client_class = clients.Miniflux

    def deploy(self):
        (self.directory / ".env").write_text(f"PASSWORD={self.password}\n")
        self.type_in("nomadpy up")

    def update(self):
        self.edit("compose.yaml", "POLLING_FREQUENCY=60", "POLLING_FREQUENCY=30")
        self.type_in("nomadpy up")

    def release_mistake(self):
        with self.mistake("compose.yaml", "@db/miniflux", "@db/feeds"):
            assert 'database "feeds" does not exist' in self.type_in("nomadpy up", fails=True)


class Pypiserver(Application):
    """A Compose project with files, and Traefik labels."""

    client_class = clients.Pypiserver

    def deploy(self):
        (self.directory / "auth").mkdir()
        (self.directory / "auth/.htpasswd").write_text(f"admin:{self.password}\n")
        self.type_in("nomadpy up")

    def update(self):
        self.edit("docker-compose.yml", "pypiserver:2.4.1", "pypiserver:2.4.2")
        self.type_in("nomadpy up")

    def release_mistake(self):
        with self.mistake("docker-compose.yml", "--disable-fallback", "--no-fallback"):
            assert "nomadpy stack rollback pypiserver" in self.type_in("nomadpy up", fails=True)
        self.type_in("nomadpy stack rollback pypiserver")


class Radicale(Application):
    """A Swarm stack with files, a config, a secret and a published port."""

    client_class = clients.Radicale

    def deploy(self):
        (self.directory / "users").write_text(f"admin:{self.password}\n")
        self.image = self.push("radicale:3.8.3")
        self._apply()

    def update(self):
        self.image = self.push("radicale:3.9.0")
        self._apply()

    def release_mistake(self):
        with self.mistake("radicale.conf", "htpasswd_encryption", "htpasswd_encoding"):
            assert "unhealthy allocations - rolling back" in self._apply(fails=True)

    def _apply(self, **expected):
        command = f"IMAGE={self.image} nomadpy stack deploy -c stack.yml radicale"
        return self.type_in(command, **expected)


class Isso(Application):
    """A Nomad job with SQLite."""

    client_class = clients.Isso

    def deploy(self):
        self.image = self.push("isso:0.14.0")
        self.type_in("nomadpy volume create volume.hcl")
        self.type_in(f"nomadpy var put nomad/jobs/isso password={self.password}")
        self._apply()

    def update(self):
        self.edit("isso.nomad.hcl", "max-age = 15m", "max-age = 30m")
        self._apply()

    def release_mistake(self):
        """As in Nomad, the job reverts only at its progress deadline, after ten minutes."""
        with self.mistake("isso.nomad.hcl", "/db/comments.db", "/data/comments.db"):
            self._apply(fails=True)

    def _apply(self, **expected):
        return self.type_in(f"nomadpy job run -var image={self.image} isso.nomad.hcl", **expected)


class Kinto(Application):
    """A Helm chart with two replicas, an init container, an Ingress, and PostgreSQL in a StatefulSet."""

    client_class = clients.Kinto

    def deploy(self):
        self.image, self.database_image = self.push("kinto:26.4.0"), self.push("postgres:17")
        self._apply()

    def update(self):
        self.image = self.push("kinto:26.5.0")
        self._apply()

    def release_mistake(self):
        with self.mistake("values.yaml", "storage.postgresql", "storage.postgress"):
            self._apply(fails=True)
        self.type_in("nomadpy stack rollback kinto")

    def _apply(self, **expected):
        values = (
            f"image={self.image},postgresql.image={self.database_image},password={self.password}"
        )
        helm = partner("helm", "kubernetes-helm", from_path=False)
        return self.type_in(
            f"{helm} template kinto chart -f values.yaml --set {values} | nomadpy import -apply -name kinto k8s -",
            **expected,
        )


class Applications:
    """The five applications on one default site."""

    def __init__(self, site, record=print):
        self.site, self._record = site, record
        self.all = [kind(site) for kind in (Miniflux, Pypiserver, Radicale, Isso, Kinto)]
        build_images(site.laptop.host)

    def each(self, action):
        """Act on all applications at the same time, as five teams would."""
        on_each(self.all, action)

    def nomadpy(self, arguments):
        """Type a command for the whole cluster, which counts for every application."""
        for application in self.all:
            application.commands += 1
        return self.site.nomadpy(arguments)

    def deploy(self):
        first, *others = self.all
        first.deploy()  # It uploads the layer that all images share.
        on_each(others, lambda application: application.deploy())
        for application in self.all:
            wait(lambda a=application: a.write() or True, f"the first write to {application.name}")
            self._record(
                ApplicationResult("Deploy", application.name, application.commands, 1, 0, 0, 0)
            )

    def wait_until_healthy(self):
        def unhealthy():
            return [j["ID"] for j in self.site.get("/v1/jobs") if j["Health"]["State"] != "healthy"]

        wait(lambda: not unhealthy(), "healthy jobs")

    @contextlib.contextmanager
    def step(self, name):
        """Run the body while each application gets one write at a time, and wait for all of them to work.

        Yields an `Outcome`, which is filled in afterward.
        """
        print(f"{time.strftime('%X')} Step: {name}", flush=True)
        outcome, streams = Outcome(), {}
        with contextlib.ExitStack() as stack:
            for application in self.all:
                application.commands = 0
                streams[application] = Stream(
                    application.write, lambda a=application: [a], _PAUSE_S
                )
                stack.callback(streams[application].stop)
            on_each(streams.values(), Stream.wait_until_steady)
            yield outcome
            on_each(streams.values(), Stream.wait_until_steady)
            self.wait_until_healthy()
        for application, stream in streams.items():
            failed = [request for request in stream.requests if request.error]
            lost = application.take_lost_writes()
            outcome.failed[application.name], outcome.lost[application.name] = failed, lost
            ends = [request.ended for request in stream.requests if not request.error]
            pause_s = round(max(later - earlier for earlier, later in itertools.pairwise(ends)))
            counts = (application.commands, len(stream.requests), len(failed), pause_s, len(lost))
            self._record(ApplicationResult(name, application.name, *counts))
            for request in failed[:5]:
                print(request.error, flush=True)
