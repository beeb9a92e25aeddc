"""Build the drills' images from this machine's postgresql, redis-tools and busybox-static packages."""

import io
import re
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import NamedTuple

from jepsen_style.fixtures.libraries import shared_libraries

from tests.support.docs.doc_blocks import ROOT

_UID = 999
_FILES = {
    "etc/passwd": f"root:x:0:0::/:/bin/sh\npostgres:x:{_UID}:{_UID}::/:/bin/sh\n",
    "etc/group": f"root:x:0:\npostgres:x:{_UID}:\n",
}


class PublishedImage(NamedTuple):
    """id: Docker's ID for the image. digest: the registry's."""

    id: str
    digest: str

    def is_on(self, host):
        return self.id in host.run("docker images -aq --no-trunc")


def import_base_image(host):
    """Create the image ledger-base:local in the host's Docker."""
    servers = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    assert servers, "PostgreSQL is missing: install the postgresql package"
    home = servers[-1].parents[1]
    programs = [home / "bin" / name for name in ("postgres", "initdb", "psql", "pg_isready")]
    programs += [home / "lib" / name for name in ("plpgsql.so", "dict_snowball.so")]
    programs += [Path("/usr/bin", name) for name in ("redis-cli", "redis-check-rdb")]
    assert programs[-1].exists(), "Redis is missing: install the redis-tools package"
    libraries = shared_libraries(*programs)
    data = (f"/usr/share/postgresql/{home.name}", "/usr/share/zoneinfo/UTC")
    applets = set(subprocess.check_output(["busybox", "--list"], text=True).split()) - {"busybox"}
    with tarfile.open(host.home / "base.tar", "w", dereference=True) as archive:
        for path in (*programs, *libraries, *data):
            archive.add(path)
        archive.add(shutil.which("busybox"), "bin/busybox")
        for applet in sorted(applets):
            _add(archive, f"bin/{applet}", type=tarfile.SYMTYPE, linkname="busybox")
        # This link is all that the redis-server package adds, apart from a service.
        _add(archive, "usr/bin/redis-server", type=tarfile.SYMTYPE, linkname="redis-check-rdb")
        _add(archive, "tmp", type=tarfile.DIRTYPE, mode=0o1777)
        _add(archive, "var/lib/postgresql", type=tarfile.DIRTYPE, mode=0o755, uid=_UID, gid=_UID)
        for name, text in _FILES.items():
            _add(archive, name, text.encode())
    host.run(f"docker import -c 'ENV PATH=/bin:/usr/bin:{home}/bin' base.tar ledger-base:local")
    host.run("sync -f /")


def build_stock_images(host):
    """Create the base image, redis:local and musl:local. Stock images declare the ports, volumes and signals of the official ones."""
    import_base_image(host)
    shutil.copytree(ROOT / "tests/drill/images", host.home / "images")
    host.run("docker build -qt redis:local images/redis")
    _add_musl_files(host.home / "images/musl")
    host.run("docker build -qt musl:local images/musl")


def _add_musl_files(directory):
    assert shutil.which("musl-gcc"), "musl is missing: install the musl-tools package"
    subprocess.run(["musl-gcc", "-o", "resolve", "resolve.c"], cwd=directory, check=True)
    (loader,) = Path("/lib").glob("ld-musl-*.so.1")
    shutil.copy(loader, directory)


def publish_postgres(host, name, version):
    """Push a new stock image, and remove it from the host, which must have run `build_stock_images`."""
    (host.home / "images/postgres/version").write_text(f"{version}\n")
    host.run(f"docker build -qt {name} images/postgres")
    image_id = host.run(f"docker images -q --no-trunc {name}:latest").strip()
    digest = re.search(r"digest: (\S+)", host.run(f"docker push {name}"))[1]
    host.run(f"docker rmi {name}")
    image = PublishedImage(image_id, digest)
    assert not image.is_on(host)
    return image


def _add(archive, name, content=b"", **attributes):
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    for key, value in attributes.items():
        setattr(entry, key, value)
    archive.addfile(entry, io.BytesIO(content))
