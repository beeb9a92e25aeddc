"""Record what a release leaves after a disaster: python -m tests.upgrade.record_recovery COMMIT.

A stack runs on one of two hosts, which is then lost. The result, recorded/recovery/COMMIT.tar.xz, has the surviving host's data
directory with the volume's replica, the backup bucket and its recovery file. All keys and tokens are generated for the recording.
"""

import contextlib
import json
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

from tests.support.docker_daemon import PrivateDocker
from tests.support.network_namespaces import ip, own_host
from tests.support.private_host import private_host
from tests.support.s3_servers import s3_server
from tests.support.upgrade.joined_cluster import CHECKOUT, hosts, release, wait
from tests.upgrade.record_user_data import create_project

RECORDED = Path(__file__).parent / "recorded/recovery"
BUCKET = "recorded"
S3_ADDRESS = "10.88.0.1"
"""The lab's gateway, so that a drill can use the recovery file unchanged."""
IN_SERVICE = ("stack", "exec", "notes", "web", "/busybox", "sh", "-c")
READ = "/busybox cat /data/link /conf/edition; /busybox stat -c %u:%a /data/rows; echo $DB_PASSWORD"
_WRITE = """
set -e; cd /data; echo backed-up >rows
/busybox chown 70 rows; /busybox chmod 640 rows; /busybox ln -s rows link
"""


def extract(recording, directory):
    directory.mkdir()
    subprocess.run(["tar", "-xf", recording, "-C", directory], check=True)
    return directory


def docker_settings(endpoint="unix:///var/run/docker.sock"):
    """Return the configuration that lets the stack mount the host's busybox."""
    settings = f'endpoint = "{endpoint}"\nvolumes {{\nenabled = true\n}}'
    return f'plugin "docker" {{\nconfig {{\n{settings}\n}}\n}}\n'


@contextlib.contextmanager
def serving_bucket(directory, kind="moto"):
    """Serve the files in `directory` at the address in the recovery file."""
    with s3_server(kind, S3_ADDRESS, port=9000) as s3:
        s3.client.create_bucket(Bucket=BUCKET)
        for file in filter(Path.is_file, directory.rglob("*")):
            s3.put(BUCKET, file.relative_to(directory).as_posix(), file.read_bytes())
        yield s3


@contextlib.contextmanager
def site(directory, software=CHECKOUT):
    """Yield the S3 server, and a function that returns a new host and its Docker daemon."""
    with own_host(), contextlib.ExitStack() as daemons, hosts("127.0.39") as add:
        ip("address", "add", S3_ADDRESS, "dev", "lo")

        def add_host(name):
            docker = PrivateDocker()
            daemons.callback(docker.remove)
            docker.start()
            return add(name, software, docker_settings(docker.endpoint)), docker

        with serving_bucket(directory / "bucket") as s3:
            yield s3, add_host


def _deploy(host, docker, project):
    """Deploy two releases on the other host."""
    host.cli("node", "eligibility", "-disable", "-self")
    for edition in ("first", "second"):
        (project / "conf/edition").write_text(f"{edition}\n")
        variables = {"EDITION": edition, "DOCKER_HOST": docker.endpoint}
        print(host.cli("up", "-f", project / "compose.yaml", **variables))
    host.cli("node", "eligibility", "-enable", "-self")
    wait(lambda: all(len(i["Nodes"]) == 2 for i in host.api.get("/v1/images")), "image copies")


def _save_responses(host, directory):
    paths = ["/v1/job/notes-web/versions", "/v1/images"]
    paths += [f"/v1/var/{variable['Path']}" for variable in host.api.get("/v1/vars")]
    for volume in host.api.get("/v1/volumes", type="host"):
        paths += [f"/v1/volume/host/{volume['ID']}{part}" for part in ("", "/replication")]
    responses = {path: host.api.get(path) for path in paths}
    (directory / "responses.json").write_text(json.dumps(responses, indent=1))


def record(directory, software):
    project = create_project(directory)
    with site(directory, software) as (s3, add_host):
        (survivor, _), (lost, docker) = add_host("survivor"), add_host("lost")
        survivor.set_up("init")
        lost.join(survivor, "client")
        _deploy(survivor, docker, project)
        survivor.cli(*IN_SERVICE, _WRITE)
        flags = ("-recovery-file", directory / "recovery.json", f"s3://{BUCKET}/notes")
        print(survivor.cli("backup", "enable", *flags, **s3.environment))
        survivor.cli(*IN_SERVICE, "echo replicated >>/data/rows")
        print(survivor.cli("volume", "replica", "enable", "notes-data"))
        wait(lambda: not any("/locks/" in key for key in s3.keys(BUCKET)), "restic to exit")

        lost.stop()
        wait(lambda: "down" in {n["Status"] for n in survivor.api.get("/v1/nodes")}, "a lost node")
        _save_responses(survivor, directory)
        survivor.stop()
        (directory / "data_dir").write_text(str(survivor.data_dir))
        for key in s3.keys(BUCKET):
            file = directory / "bucket" / key
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(s3.get(BUCKET, key))
        unwanted = shutil.ignore_patterns("agent.log", "own.hcl", "*.sock")
        shutil.copytree(survivor.data_dir, directory / "survivor", ignore=unwanted)


if __name__ == "__main__":
    with private_host() as scratch:
        record(scratch / "user", release(sys.argv[1], scratch / "release"))
        RECORDED.mkdir(exist_ok=True)
        with tarfile.open(RECORDED / f"{sys.argv[1]}.tar.xz", "w:xz") as archive:
            archive.add(scratch / "user", ".")
