"""Record what a release leaves with its users: python -m tests.upgrade.record_user_data COMMIT.

The result, recorded/user_data/COMMIT.tar.xz, has a contexts file, a shared context, a Compose project, a snapshot with its
stack, and the restic repositories of its volume and image. All keys and tokens are generated for the recording.
"""

import contextlib
import sys
import tarfile
from pathlib import Path

from tests.support.docker_daemon import PrivateDocker
from tests.support.network_namespaces import own_host
from tests.support.private_host import private_host
from tests.support.upgrade.joined_cluster import CHECKOUT, hosts, release, wait

RECORDED = Path(__file__).parent / "recorded/user_data"
# The image is nearly empty and the host provides busybox, so that the recording contains no programs.
COMPOSE = """\
services:
  web:
    build: .
    command: /busybox sleep 3600
    init: true
    restart: always
    network_mode: none
    mem_limit: 32m
    healthcheck: {test: [CMD, /busybox, "true"], interval: 1s}
    environment: [EDITION, "DB_PASSWORD=${DB_PASSWORD}"]
    volumes: ["data:/data", "./conf:/conf:ro", "/bin/busybox:/busybox:ro"]
volumes:
  data:
"""
CONFIGURATION = """
client {{
  volume_backups {{
    repository    = "{directory}/repository"
    password_file = "{directory}/password"
  }}
}}
plugin "docker" {{
  config {{
    endpoint = "{endpoint}"
    volumes {{
      enabled = true
    }}
  }}
}}
"""


@contextlib.contextmanager
def site(directory, software=CHECKOUT):
    """Yield a host that is not set up yet, and a function that runs the CLI with the contexts in `directory`."""
    docker = PrivateDocker()
    with own_host(), contextlib.ExitStack() as cleanup:
        cleanup.callback(docker.remove)
        docker.start()
        settings = CONFIGURATION.format(directory=directory, endpoint=docker.endpoint)
        host = cleanup.enter_context(hosts("127.0.38"))("recorded", software, settings)
        laptop = {"NOMADPY_CONFIG_DIR": str(directory / "laptop"), "DOCKER_HOST": docker.endpoint}
        yield host, lambda *words, **variables: host.run(*words, **laptop, **variables)


def create_project(directory):
    project = directory / "notes"
    (project / "conf").mkdir(parents=True)
    (project / "compose.yaml").write_text(COMPOSE)
    (project / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\n")
    (project / ".env").write_text("DB_PASSWORD=recorded\n")
    return project


def record(directory, software):
    project = create_project(directory)
    (directory / "repository").mkdir()
    (directory / "password").write_text("recorded\n")
    with site(directory, software) as (host, cli):
        host.set_up("init")
        flags = f"-address=https://{host.address}:4646", f"-ca-cert={host.ca_file}"
        cli("context", "save", "-use", *flags, "prod", NOMAD_TOKEN=host.token)
        (directory / "ci.context").write_text(cli("context", "share", "-role=deployer", "ci"))
        for edition in ("first", "second"):
            (project / "conf/edition").write_text(f"{edition}\n")
            print(cli("up", "-f", project / "compose.yaml", EDITION=edition))
        cli("stack", "exec", "notes", "web", "/busybox", "sh", "-c", "echo precious > /data/rows")
        for volume in host.api.get("/v1/volumes", type="host"):
            cli("volume", "backup", "create", volume["ID"])
        images = len(host.api.get("/v1/images"))
        wait(
            lambda: len(list(directory.glob("repository/*.images/snapshots/*"))) >= images,
            "image backups",
        )
        wait(lambda: not list(directory.glob("repository/*/locks/*")), "restic to exit")
        (directory / "history.json").write_text(cli("stack", "history", "-json", "notes"))
        cli("operator", "snapshot", "save", directory / "saved.snap")


if __name__ == "__main__":
    with private_host() as scratch:
        record(scratch / "user", release(sys.argv[1], scratch / "release"))
        RECORDED.mkdir(exist_ok=True)
        with tarfile.open(RECORDED / f"{sys.argv[1]}.tar.xz", "w:xz") as archive:
            archive.add(scratch / "user", ".")
