"""Lock the newest Python of conda-forge for hosts. `./run lock-python` runs this."""

import asyncio
import datetime
import io
import struct
import zipfile

import rattler
from rattler.package_streaming import download_bytes

from nomadpy.provisioning.host.layers import PYTHON
from nomadpy.provisioning.software.locks import CHANNEL, DIRECTORY

SUBDIRS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
_HOST = {"__glibc": "2.28", "__unix": "0", "__linux": "5.10"}
_UNUSED = "_openmp_mutex ca-certificates ld_impl libedit libgomp ncurses pip python_abi readline tk"
"""Hosts have their own CA certificates, and nothing needs a linker, a line editor or a GUI."""


def payload_span(package):
    """Return where a package's files are in it, so that a host needs no program for ZIP files."""
    (member,) = (m for m in zipfile.ZipFile(io.BytesIO(package)).filelist if "pkg-" in m.filename)
    assert member.compress_type == zipfile.ZIP_STORED
    header = struct.Struct("<26xHH")
    start = member.header_offset + header.size
    return start + sum(header.unpack_from(package, member.header_offset)), member.file_size


async def lock(machine):
    virtual = [
        rattler.GenericVirtualPackage(
            rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
        )
        for name, version in _HOST.items()
    ]
    records = await rattler.solve(
        [CHANNEL],
        [f"python {PYTHON}.* *_cp{PYTHON.replace('.', '')}"],
        platforms=[SUBDIRS[machine], "noarch"],
        # ICU would double the download. SQLite has a build without it only for x86_64.
        constraints=["icu <0.0a0"] if machine == "x86_64" else [],
        virtual_packages=virtual,
    )
    lines = [f"# Locked on {datetime.datetime.now(datetime.UTC).date()} by `./run lock-python`."]
    for record in sorted(records, key=lambda record: record.file_name):
        if record.name.normalized.partition("_linux")[0] not in _UNUSED.split():
            offset, size = payload_span(await download_bytes(rattler.Client(), record.url))
            path = f"{record.subdir}/{record.file_name}"
            lines.append(f"{path} {record.sha256.hex()} {offset} {size}")
    (DIRECTORY / f"interpreter-{machine}.txt").write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    for machine in SUBDIRS:
        asyncio.run(lock(machine))
