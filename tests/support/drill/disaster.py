"""Back up the default site to a real S3 server, destroy it, and restore it as the manual says."""

import contextlib
import re
import shlex
import shutil

from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each

from tests.support.drill.default_site import gateway_for
from tests.support.drill.laptop import Laptop
from tests.support.drill.production_client import connect
from tests.support.s3_servers import s3_server

RECOVERY_FILE = "recovery.json"


@contextlib.contextmanager
def enabled_backups(site, access_key=""):
    """Yield a function that returns the name and time of every object in the bucket. access_key: one to create and use."""
    with s3_server("minio", gateway_for(site.hosts), tls=True) as s3:
        ca_file = shutil.copy(s3.environment["AWS_CA_BUNDLE"], site.laptop.host.home)
        key = s3.access_key("add", access_key) if access_key else {}
        variables = [
            f"{name}={value}"
            for name, value in (s3.environment | key | {"AWS_CA_BUNDLE": ca_file}).items()
        ]
        bucket = s3.new_bucket()
        site.s3, site.bucket = s3, bucket
        site.backup_setup_output = site.laptop.type_in(
            f"env {shlex.join(variables)} nomadpy backup enable -recovery-file {RECOVERY_FILE} s3://{bucket}/notes"
        )

        def objects():
            return {
                row["Key"]: row["LastModified"]
                for row in s3.client.list_objects_v2(Bucket=bucket)["Contents"]
            }

        yield objects


def destroy(site):
    """Lose every host and the laptop. The site gets a new laptop that has only the recovery file."""
    recovery = (site.project / RECOVERY_FILE).read_bytes()
    lost = [*site.hosts, site.laptop.host]
    on_each(lost, Host.power_off)
    for host in lost:
        shutil.rmtree(host.home)
    site.hosts.clear()
    new_laptop = Laptop.host_with_checkout(site.lab, "new-laptop", 3)
    site.laptop = Laptop(site.lab, "empty", new_laptop, public_ca=site.registry.ca_file)
    site.project = site.laptop.project
    (site.project / RECOVERY_FILE).write_bytes(recovery)


def restore_command(hosts, flags=""):
    return f"cluster restore {flags} {RECOVERY_FILE} " + " ".join(
        f"root@{host.address}" for host in hosts
    )


def restored_times(printed):
    """Return the report's times, by kind and name."""
    rows = re.findall(r"(?m)^(\w+) +\S+ +(.+?)  +(\d{4}-\S+Z) ", printed)
    return {(kind, name): time for kind, name, time in rows}


def served_certificate(site):
    with contextlib.closing(connect(site.hosts[0], site.tls)) as connection:
        return connection.sock.getpeercert(binary_form=True)
