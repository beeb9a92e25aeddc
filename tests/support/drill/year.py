"""Miniflux and its PostgreSQL, from a registry, on three hosts of 2 GB, and what must hold after every event."""

import contextlib
import os
import shlex
import shutil
import subprocess
import time

from jepsen_style.lab import disks
from jepsen_style.lab.lan import GATEWAY

from tests.support.drill.application_images import base_archive, build_images
from tests.support.drill.applications import Miniflux
from tests.support.drill.default_site import default_site
from tests.support.drill.disaster import RECOVERY_FILE
from tests.support.drill.drill_load import Stream
from tests.support.drill.laptop import package_index
from tests.support.partners import partner
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server
from tests.support.waiting import wait, wait_for_none

IMAGES = {"miniflux": "miniflux:2", "db": "postgres:17"}


def rent(laptop, name):
    mounts = {
        "/srv/apt-new": disks.upgrade_repository("bookworm", "trixie"),
        "/srv/pypi-new": package_index("trixie"),
    }
    host = laptop.rent_server(name, suite="bookworm", read_only=mounts)
    host.limit_memory(2048)
    return host


@contextlib.contextmanager
def running_year(logs):
    def three_hosts(laptop):
        return contextlib.nullcontext([rent(laptop, f"h{n}") for n in (1, 2, 3)])

    base_archive()  # Downloads must precede the private network.
    mc = partner("mc", "minio-client", from_path=False)
    with default_site(logs, rent=three_hosts) as site, s3_server("minio", GATEWAY, tls=True) as s3:
        yield Year(site, s3, mc)


class Year:
    """images: the ID that each service must be running. may_lose_after: writes after this time are given up on purpose."""

    def __init__(self, site, s3, mc):
        self.site, self._s3, self._mc, self._bucket = site, s3, mc, s3.new_bucket()
        self.app, self.may_lose_after, self.key = Miniflux(site), None, ""
        build_images(site.laptop.host, images=IMAGES.values())
        self.images = {service: self.publish(service) for service in IMAGES}
        for image in IMAGES.values():
            self.app.edit("compose.yaml", f"image: {image}", f"image: {site.registry.host}/{image}")

    def nomadpy(self, arguments, **expected):
        return self.app.type_in(f"nomadpy {arguments}", **expected)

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

    def replica(self):
        (volume,) = self.site.get("/v1/volumes?type=host")
        return self.site.get(f"/v1/volume/host/{volume['ID']}/replication")

    def alerts(self):
        return [
            f"{row['Kind']} {row['Subject']}: {row['Cause']}" for row in self.site.get("/v1/alerts")
        ]

    @contextlib.contextmanager
    def step(self, name, *, outage):
        """Run the body while the ledger grows. Then check the data, the images, the protection and the alerts."""
        print(f"{time.strftime('%X')} Step: {name}", flush=True)
        started, self.may_lose_after = time.time(), None
        stream = Stream(self.app.write, lambda: [self.app], 1)
        try:
            yield
            stream.wait_until_steady()
        finally:
            stream.stop()
        failed, lost = [r.error for r in stream.requests if r.error], self.app.take_lost_writes()
        counts = f"{len(stream.requests)} writes, {len(failed)} failed, {len(lost)} lost"
        print(*failed[:1], *failed[-1:], sep="\n")
        print(f"Result: {name} took {time.time() - started:.0f} s; {counts}", flush=True)
        assert all(self.may_lose_after and at > self.may_lose_after for at in lost), lost
        self.check_protection()
        assert outage or not failed, failed

    def check_protection(self):
        assert len(self.site.running_hosts()) == 3
        wait(self.site.has_every_host, "three healthy servers and nodes")
        wait_for_none(self._image_errors)
        wait(lambda: self.replica()["State"] == "current", "a current replica")
        self.nomadpy("backup run")
        self.nomadpy("backup test")
        # An OOM kill is reported for a while after the service has recovered.
        wait_for_none(
            lambda: [text for text in self.alerts() if not text.startswith("out-of-memory")]
        )

    def _image_errors(self):
        listing = (
            "docker ps -qf 'name=^%s-[0-9a-f-]{36}$' | xargs -r docker inspect -f '{{.Image}}'"
        )
        running = {
            service: [
                image for host in self.site.hosts for image in host.run(listing % service).split()
            ]
            for service in IMAGES
        }
        return [f"{name} runs {ids}" for name, ids in running.items() if ids != [self.images[name]]]
