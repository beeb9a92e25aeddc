"""Find out what is true of the year drill's application from the application, Docker and restic, without nomadpy."""

import hashlib
import json
import os
import shutil
import subprocess
import time
from datetime import datetime

from nomadpy.demo.client import ApiError
from tests.support.drill.disaster import RECOVERY_FILE
from tests.support.drill.year_checks import LONG_RUNNING, VERSIONED, Backup, Facts
from tests.support.s3_servers import volume_password

MEDIA, DATABASE = "django-media", "django-postgres"
_DATA = "/var/lib/postgresql/data"


class Observer:
    def __init__(self, site, app):
        self._site = site
        self._app = app

    def facts(self):
        containers = {service: self._versions(service) for service in LONG_RUNNING}
        return Facts(time.time(), self.answers(), containers, self.nights())

    def answers(self):
        """Return the version that lists the rows through each host, or None if that request fails."""
        return {host.name: self._answer(host) for host in self._site.running_hosts()}

    def _answer(self, host):
        try:
            return int(self._app.request("GET", "/items", host)[0])
        except ApiError:
            return None

    def rows(self):
        """Return the numbers that have both a row and an upload. Raises ApiError."""
        return set(map(int, self._app.request("GET", "/items")[1].split()))

    def nights(self):
        """Return the time and the version of each output of the nightly task."""
        try:
            _, text = self._app.request("GET", "/media/nightly.log")
        except ApiError:
            return []
        return [tuple(map(int, line.split())) for line in text.splitlines()]

    def containers(self, service):
        """Return the host and the ID of each running container of a service."""
        listing = f"docker ps -qf '{self._app.platform.container_filter(service)}'"
        hosts = self._site.running_hosts()
        return [(host, name) for host in hosts for name in host.run(listing).split()]

    def images(self, service):
        inspect = "docker inspect -f '{{.Image}}' "
        return [
            host.attempt(inspect + name).stdout.strip() for host, name in self.containers(service)
        ]

    def _versions(self, service):
        containers = self.containers(service)
        if service not in VERSIONED:
            return [None] * len(containers)
        reads = [host.attempt(f"docker exec {name} cat /app/release") for host, name in containers]
        return [int(read.stdout) for read in reads if read.returncode == 0]

    def backups(self):
        """Restore the newest backups of the uploads and the database on the laptop, with only the recovery file."""
        return {
            MEDIA: self._open(MEDIA, _uploads_in),
            DATABASE: self._open(DATABASE, self._rows_in),
        }

    def _open(self, volume, read_numbers):
        try:
            snapshots = json.loads(self.restic(volume, "snapshots", "--json"))
        except RuntimeError as error:
            if "does not exist" not in str(error):
                raise
            return None
        hostname = hashlib.sha256(volume.encode()).hexdigest()[:32]
        times = {
            row["id"]: datetime.fromisoformat(row["time"]).timestamp()
            for row in snapshots
            if row["hostname"] == hostname
        }
        if not times:
            return None
        newest = max(times, key=times.get)
        target = self._site.laptop.host.home / "opened"
        try:
            self.restic(volume, "restore", "--target", target, newest)
            (directory,) = target.iterdir()
            return Backup(times[newest], read_numbers(directory))
        finally:
            shutil.rmtree(target, ignore_errors=True)

    def _rows_in(self, directory):
        """PostgreSQL recovers the directory as it would after a power cut."""
        (directory / "postmaster.pid").unlink(missing_ok=True)
        output = self._site.laptop.host.run(
            f"echo \"COPY shop_item TO '{_DATA}/rows'\" | docker run --rm -i --network none "
            f"-v {directory}:{_DATA} postgres:17 postgres --single -F postgres"
        )
        assert (directory / "rows").exists(), output
        return set(map(int, (directory / "rows").read_text().split()))

    def restic(self, volume, *words, password=""):
        """Run restic on a volume's repository, with only the recovery file. Raises RuntimeError."""
        recovery = self.recovery_file()
        storage, keys = recovery["Storage"], recovery["Keys"]
        directory = f"volumes-{keys['ID']}" if keys.get("ID") else "volumes"
        ca_file = self._site.lab.shared / "bucket.pem"
        ca_file.write_text(storage["CaPem"])
        bucket = storage["URL"].removeprefix("s3://")
        path = f"default.volumes/{volume}"
        variables = {
            "RESTIC_REPOSITORY": f"s3:{storage['Endpoint']}/{bucket}/{directory}/{path}",
            "RESTIC_PASSWORD": volume_password(password or keys["Password"], path),
            "AWS_ACCESS_KEY_ID": storage["AccessKeyID"],
            "AWS_SECRET_ACCESS_KEY": storage["SecretAccessKey"],
        }
        command = ["restic", "--no-cache", "--no-lock", "--cacert", ca_file, *words]
        done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
        if done.returncode:
            raise RuntimeError(f"restic {words[0]} failed: {done.stderr}")
        return done.stdout

    def recovery_file(self):
        return json.loads((self._site.project / RECOVERY_FILE).read_text())


def _uploads_in(directory):
    return {int(file.stem) for file in directory.glob("*.txt") if file.read_text() == file.stem}
