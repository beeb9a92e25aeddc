"""The Django reference application on three hosts of 2 GB, and what must hold after every event of its year."""

import contextlib
import json
import os
import shlex
import shutil
import subprocess
import time

from jepsen_style.lab import disks
from jepsen_style.lab.lan import GATEWAY

from nomadpy.demo.client import ApiError
from tests.drill.test_default_upgrade import previous_cli
from tests.support.drill import year_checks
from tests.support.drill.application_images import base_archive
from tests.support.drill.default_site import default_site
from tests.support.drill.disaster import RECOVERY_FILE
from tests.support.drill.drill_load import Stream
from tests.support.drill.drill_releases import PREVIOUS
from tests.support.drill.laptop import package_index
from tests.support.drill.reference_applications import Django, OnCluster
from tests.support.drill.year_observer import Observer
from tests.support.partners import partner
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server
from tests.support.upgrade.joined_cluster import release
from tests.support.waiting import wait, wait_for_none

IMAGES = {"nginx": "nginx:local", "db": "postgres:17"}
"""The services whose images come from a registry."""

NIGHTLY = (
    "sh -c './manage.py clearsessions && echo $$(date +%s) $$(cat release) >>media/nightly.log'"
)
SETTLE_S = 150
"""How long a report may trail the facts. A task counts as working, or raises an alert, only after a minute."""


def rent(laptop, name):
    mounts = {"/srv/apt-new": disks.upgrade_repository("bookworm", "trixie")}
    host = laptop.rent_server(name, "provisioned", suite="bookworm", read_only=mounts)
    host.limit_memory(2048)
    return host


@contextlib.contextmanager
def running_year(logs):
    """Yield a year whose cluster, application and backups the previous release has set up."""

    def three_hosts(laptop):
        return contextlib.nullcontext([rent(laptop, f"h{n}") for n in (1, 2, 3)])

    # Downloads must precede the private network.
    base_archive(Django.packages)
    disks.upgrade_repository("bookworm", "trixie")
    package_index("bookworm")
    mc = partner("mc", "minio-client", from_path=False)
    with default_site(logs, rent=three_hosts) as site, s3_server("minio", GATEWAY, tls=True) as s3:
        year = Year(site, s3, mc)
        year.set_up()
        yield year


class Year:
    """images: the ID that each service from the registry must be running. ledger: when each write was acknowledged.

    version: the one in the checkout, which must be serving when a step ends. attempts: the commands that deployed one.
    may_lose_after: writes after this time are given up on purpose.
    """

    def __init__(self, site, s3, mc):
        self.site = site
        self.app = Django(OnCluster(site))
        self.observer = Observer(site, self.app)
        self.version = 1
        self.attempts = []
        self.images = {}
        self.ledger = {}
        self.may_lose_after = None
        self.key = ""
        self._s3 = s3
        self._mc = mc
        self._bucket = s3.new_bucket()
        self._last_number = 0
        self._backup_requested = 0

    def set_up(self):
        site = self.site
        Django.build_images(site.laptop.host)
        for service, image in IMAGES.items():
            self.images[service] = self.publish(service)
            self.edit("compose.yaml", f"image: {image}", f"image: {site.registry.host}/{image}")
        # A minute stands for a day.
        self.edit("compose.yaml", "0 4 * * *", "* * * * *")
        self.edit("compose.yaml", "./manage.py clearsessions", NIGHTLY)
        release(PREVIOUS, site.laptop.host.home / "previous")
        with previous_cli(site):
            site.use_cluster_add()
            site.create_cluster()
            self.deploy()
            self.use_new_bucket_key()
        wait(lambda: self.write() or True, "the first write")

    def attempt(self, command):
        """Run a command in the checkout, and print its output. Several can run concurrently."""
        started = time.strftime("%X")
        done = self.site.laptop.attempt(f"cd {self.app.directory} && {command}")
        print(f"{started}-{time.strftime('%X')} $ {command}", flush=True)
        print(f"{done.stdout}[exit code {done.returncode}]", flush=True)
        return done

    def nomadpy(self, arguments, *, fails=False):
        """Like `attempt`, but check the exit code, and return the output."""
        done = self.attempt(f"nomadpy {arguments}")
        assert bool(done.returncode) == fails, f"{arguments}\n{done.stdout}"
        return done.stdout

    def try_to_deploy(self, arguments="up"):
        """Run a command that deploys `version`, and record its exit code and the versions that then answer."""
        attempt = year_checks.Attempt(time.time(), self.version)
        self.attempts.append(attempt)
        done = self.attempt(f"nomadpy {arguments}")
        attempt.answers = set(self.observer.answers().values())
        attempt.exit_code = done.returncode
        return done

    def deploy(self, arguments="up", *, fails=False):
        done = self.try_to_deploy(arguments)
        assert bool(done.returncode) == fails, f"{arguments}\n{done.stdout}"
        return done.stdout

    def edit(self, name, old, new):
        file = self.app.directory / name
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))

    def change_code(self):
        """Give the checkout a version that was never deployed."""
        self.check_out(max(attempt.version for attempt in self.attempts) + 1)

    def check_out(self, version):
        self.version = version
        (self.app.directory / "app/release").write_text(str(version))

    @contextlib.contextmanager
    def mistake(self, name, right, wrong):
        """Give the checkout a new version with a bug during the block, once a revert would return to the current one."""
        wait(
            lambda: "still being watched" not in self.nomadpy("stack history"),
            "the current release's verdict",
            seconds=240,
        )
        before = self.version
        self.edit(name, right, wrong)
        self.change_code()
        try:
            yield
        finally:
            self.edit(name, wrong, right)
            self.check_out(before)

    def write(self, host=None, _position=0):
        self._last_number += 1
        self.app.request("POST", f"/items?number={self._last_number}", host)
        self.ledger[self._last_number] = time.time()

    def publish(self, service):
        """Move a service's tag to a new image that only the registry has, and return its ID."""
        host, tag = self.site.laptop.host, f"{self.site.registry.host}/{IMAGES[service]}"
        dockerfile = f"FROM {IMAGES[service]}\nLABEL built={time.time_ns()}"
        host.run(f"echo '{dockerfile}' | docker build -qt {tag} - && docker push {tag}")
        return host.run(f"docker images -q --no-trunc {tag} && docker rmi {tag}").split()[0]

    def use_new_bucket_key(self):
        """Create a key, give it to the cluster, and revoke the previous one."""
        home, old, self.key = self.site.laptop.host.home, self.key, f"key{int(time.time())}"
        self._accounts("add", ACCESS_KEY, f"--access-key={self.key}", f"--secret-key=s{self.key}")
        variables = self._s3.environment | {
            "AWS_ACCESS_KEY_ID": self.key,
            "AWS_SECRET_ACCESS_KEY": f"s{self.key}",
            "AWS_CA_BUNDLE": shutil.copy(self._s3.environment["AWS_CA_BUNDLE"], home),
        }
        exports = shlex.join(f"{name}={value}" for name, value in variables.items())
        self.site.laptop.type_in(
            f"{exports} nomadpy backup enable -recovery-file {RECOVERY_FILE} s3://{self._bucket}/prod"
        )
        if old:
            self._accounts("rm", old)

    def _accounts(self, action, *words):
        alias = self._s3.endpoint.replace("//", f"//{ACCESS_KEY}:{SECRET_KEY}@")
        variables = {"HOME": str(self.site.lab.shared), "MC_HOST_s3": alias, "MC_UPDATE": "off"}
        variables["SSL_CERT_FILE"] = self._s3.environment["AWS_CA_BUNDLE"]
        command = [self._mc, "admin", "user", "svcacct", action, "s3", *words]
        subprocess.run(command, env=os.environ | variables, check=True)

    def replicas(self):
        volumes = self.site.get("/v1/volumes?type=host")
        return [self.site.get(f"/v1/volume/host/{row['ID']}/replication") for row in volumes]

    def alerts(self):
        rows = self.site.get("/v1/alerts")
        return [f"{row['Kind']} {row['Subject']}: {row['Cause']}" for row in rows]

    @contextlib.contextmanager
    def step(self, name, *, outage):
        """Run the body while the ledger grows. Then check the data, the reports and the protection."""
        print(f"{time.strftime('%X')} Step: {name}", flush=True)
        started = time.time()
        self.may_lose_after = None
        stream = Stream(self.write, self.site.running_hosts, 0.5)
        try:
            yield
            ended = time.time()
            stream.wait_until_steady()
        finally:
            stream.stop()
        failed = [request.error for request in stream.requests if request.error]
        lost = self._take_lost_writes()
        counts = f"{len(stream.requests)} writes, {len(failed)} failed, {len(lost)} lost"
        print(*failed[:1], *failed[-1:], sep="\n")
        print(f"Result: {name} took {time.time() - started:.0f} s; {counts}", flush=True)
        assert all(self.may_lose_after and at > self.may_lose_after for at in lost), lost
        self.compare_backups()
        self._check_protection()
        wait_for_none(lambda: self._application_errors(ended))
        self.compare_reports()
        wait_for_none(self._false_alarms)
        assert outage or not failed, failed

    def _take_lost_writes(self):
        """Return the times of the acknowledged writes that are gone, and remove them from the ledger."""
        stored = wait(self.observer.rows, "the rows")
        return [self.ledger.pop(number) for number in sorted(self.ledger.keys() - stored)]

    def _report(self, arguments):
        """Return a command's JSON, whatever its exit code. Raises ApiError if there is none."""
        done = self.site.laptop.attempt(f"cd {self.app.directory} && nomadpy {arguments}")
        try:
            return json.loads(done.stdout)
        except ValueError as error:
            raise ApiError(f"{arguments}: {done.stdout}") from error

    def backup_status(self):
        return self._report("backup status -json")

    def compare_reports(self):
        """Check `ps`, the history, the alerts and the last exit code against what the observer sees."""

        def contradictions():
            commands = ("ps -json", "stack history -json", "alerts -json")
            reports = year_checks.Reports(*map(self._report, commands))
            facts = self.observer.facts()
            errors = year_checks.contradictions(facts, reports, self.attempts)
            print(time.strftime("%X Observed:"), facts.answers, *errors, sep="\n  ", flush=True)
            return errors

        wait_for_none(contradictions, SETTLE_S)

    def compare_backups(self):
        """Check `backup status` and the last `backup run` against the bucket."""
        items = self.backup_status()["Items"]
        backups = self.observer.backups()
        for name, backup in backups.items():
            print(
                f"Opened: {name} has {backup and len(backup.numbers)} of {len(self.ledger)} writes"
            )
        assert not year_checks.backup_contradictions(
            items, backups, self.ledger, self._backup_requested
        )

    def _check_protection(self):
        assert len(self.site.running_hosts()) == 3
        wait(self.site.has_every_host, "three healthy servers and nodes")
        wait(lambda: {row["State"] for row in self.replicas()} == {"current"}, "current replicas")
        started = time.time()
        self.nomadpy("backup run")
        self._backup_requested = started

    def _application_errors(self, since):
        errors = []
        if set((answers := self.observer.answers()).values()) != {self.version}:
            errors.append(f"the answers are {answers} instead of version {self.version}")
        if self.version not in [version for at, version in self.observer.nights() if at > since]:
            errors.append(f"the nightly task has no new output from version {self.version}")
        for service, image in self.images.items():
            if (running := self.observer.images(service)) != [image]:
                errors.append(f"{service} runs {running}")
        return errors

    def _false_alarms(self):
        return [
            alert
            for alert in self.site.get("/v1/alerts")
            if alert["Kind"] not in year_checks.PAST_EVENTS and not alert["ClearTime"]
        ]
