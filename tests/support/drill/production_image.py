"""Build the drill's base image from this machine's postgresql and busybox-static packages."""

import io
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

_UID = 999
_FILES = {
    "etc/passwd": f"root:x:0:0::/:/bin/sh\npostgres:x:{_UID}:{_UID}::/:/bin/sh\n",
    "etc/group": f"root:x:0:\npostgres:x:{_UID}:\n",
}


def import_base_image(host):
    """Create the image ledger-base:local in the host's Docker."""
    servers = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    assert servers, "PostgreSQL is missing: install the postgresql package"
    home = servers[-1].parents[1]
    programs = [home / "bin" / name for name in ("postgres", "initdb", "psql", "pg_isready")]
    programs += [home / "lib" / name for name in ("plpgsql.so", "dict_snowball.so")]
    linked = subprocess.check_output(["ldd", *programs], text=True)
    libraries = sorted(set(re.findall(r"(/\S+) \(0x", linked)))
    data = (f"/usr/share/postgresql/{home.name}", "/usr/share/zoneinfo/UTC")
    applets = set(subprocess.check_output(["busybox", "--list"], text=True).split()) - {"busybox"}
    with tarfile.open(host.home / "base.tar", "w", dereference=True) as archive:
        for path in (*programs, *libraries, *data):
            archive.add(path)
        archive.add(shutil.which("busybox"), "bin/busybox")
        for applet in sorted(applets):
            _add(archive, f"bin/{applet}", type=tarfile.SYMTYPE, linkname="busybox")
        _add(archive, "tmp", type=tarfile.DIRTYPE, mode=0o1777)
        _add(archive, "var/lib/postgresql", type=tarfile.DIRTYPE, mode=0o755, uid=_UID, gid=_UID)
        for name, text in _FILES.items():
            _add(archive, name, text.encode())
    host.run(f"docker import -c 'ENV PATH=/bin:{home}/bin' base.tar ledger-base:local")


def _add(archive, name, content=b"", **attributes):
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    for key, value in attributes.items():
        setattr(entry, key, value)
    archive.addfile(entry, io.BytesIO(content))
