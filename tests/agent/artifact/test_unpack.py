"""Unpacking untrusted archives."""

import contextlib
import gzip
import io
import os
import stat
import tarfile
import zipfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.artifact.unpack import kind_of, unpack


def member(
    name: str, *, kind: bytes = tarfile.REGTYPE, to: str = "", size: int = 0, mode: int = 0o644
):
    info = tarfile.TarInfo(name)
    info.type, info.linkname, info.size, info.mode = kind, to, size, mode
    return info


def tar_of(directory: Path, *members: tarfile.TarInfo, mode: str = "w:gz") -> Path:
    path = directory / "x.tar.gz"
    with tarfile.open(path, mode) as tar:
        for entry in members:
            tar.addfile(entry, io.BytesIO(b"x" * entry.size))
    return path


def unpacked(archive: Path, kind: str = "tar.gz", **limits: int) -> Path:
    into = archive.parent / "into"
    into.mkdir(exist_ok=True)
    unpack(archive, kind, archive.name, into, ArtifactSettings(**limits))
    return into


def test_files_directories_and_links_are_unpacked_without_setuid_bits(tmp_path: Path) -> None:
    archive = tar_of(
        tmp_path,
        member("./bin", kind=tarfile.DIRTYPE),
        member("./bin/run", size=3, mode=0o4755),
        member("deep/er/file", size=1, mode=0o666),
        member("latest", kind=tarfile.SYMTYPE, to="bin/run"),
        member("same", kind=tarfile.LNKTYPE, to="./bin/run"),
    )
    into = unpacked(archive)
    assert (into / "latest").read_bytes() == (into / "same").read_bytes() == b"xxx"
    assert stat.S_IMODE((into / "bin/run").stat().st_mode) == 0o755
    assert stat.S_IMODE((into / "deep/er/file").stat().st_mode) == 0o644


@pytest.mark.parametrize(
    "members",
    [
        [member("../x", size=1)],
        [member("/etc/x", size=1)],
        [member("a/../../x", size=1)],
        [member("x", kind=tarfile.SYMTYPE, to="/etc/passwd")],
        [member("x", kind=tarfile.SYMTYPE, to="../x")],
        [member("d", kind=tarfile.SYMTYPE, to="."), member("d/x", size=1)],
        [member("x", kind=tarfile.CHRTYPE)],
        [member("x", kind=tarfile.FIFOTYPE)],
        [
            member("p/q", kind=tarfile.DIRTYPE),
            member("p/q/t", kind=tarfile.SYMTYPE, to="../.."),
            member("p/q/s", kind=tarfile.SYMTYPE, to="t/../.."),
        ],
    ],
)
def test_escaping_entries_are_rejected(tmp_path: Path, members) -> None:
    (tmp_path / "in").mkdir()
    with pytest.raises(ArtifactError):
        unpacked(tar_of(tmp_path / "in", *members))
    assert sorted(os.listdir(tmp_path)) == ["in"]


def test_bytes_and_files_are_counted_while_they_are_written(tmp_path: Path) -> None:
    archive = tar_of(tmp_path, member("zeros", size=1 << 20))
    assert archive.stat().st_size < 3000
    with pytest.raises(ArtifactError, match="more than 1,000 bytes"):
        unpacked(archive, most_unpacked_bytes=1000)
    many_files = tar_of(tmp_path, *(member(f"f{n}") for n in range(20)))
    with pytest.raises(ArtifactError, match="more than 10 files"):
        unpacked(many_files, most_files=10)


def test_zip_files_keep_modes_and_links(tmp_path: Path) -> None:
    archive = tmp_path / "x.zip"
    with zipfile.ZipFile(archive, "w", zipfile.ZIP_DEFLATED) as packed:
        run = zipfile.ZipInfo("bin/run")
        run.external_attr = (stat.S_IFREG | 0o755) << 16
        packed.writestr(run, "#!")
        link = zipfile.ZipInfo("latest")
        link.external_attr = (stat.S_IFLNK | 0o777) << 16
        packed.writestr(link, "bin/run")
    into = unpacked(archive, "zip")
    assert (into / "latest").read_text() == "#!"
    assert os.access(into / "bin/run", os.X_OK)


def test_a_single_compressed_file_loses_its_extension(tmp_path: Path) -> None:
    archive = tmp_path / "site.conf.gz"
    archive.write_bytes(gzip.compress(b"listen"))
    assert (unpacked(archive, "gz") / "site.conf").read_bytes() == b"listen"


@pytest.mark.parametrize(
    ("name", "requested", "kind"),
    [
        ("x.tar.gz", "", "tar.gz"),
        ("X.TGZ", "", "tgz"),
        ("x.gz", "", "gz"),
        ("x.tar.gz", "false", ""),
        ("x", "zip", "zip"),
        ("x", "", ""),
        ("x.zip", "true", "zip"),
    ],
)
def test_the_archive_type_comes_from_the_name_or_the_job(name, requested, kind) -> None:
    assert kind_of(name, requested) == kind


@pytest.mark.parametrize(("name", "requested"), [("x.tar.zst", ""), ("x", "rar")])
def test_unsupported_archive_types_are_reported(name, requested) -> None:
    with pytest.raises(ArtifactError, match=r"tar\.xz|invalid archive ="):
        kind_of(name, requested)


@settings(max_examples=150, deadline=None)
@given(
    kind=st.sampled_from(["tar", "tar.gz", "tar.xz", "tar.bz2", "zip", "gz"]),
    cut=st.integers(0, 600),
    flipped=st.lists(st.tuples(st.integers(0, 2000), st.integers(0, 255)), max_size=4),
)
def test_damaged_archives_are_unpacked_or_rejected(tmp_path_factory, kind, cut, flipped) -> None:
    directory = tmp_path_factory.mktemp("damaged")
    path = directory / f"x.{kind}"
    if kind == "zip":
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as packed:
            packed.writestr("a/b", "text" * 50)
    elif kind == "gz":
        path.write_bytes(gzip.compress(b"text" * 50))
    else:
        with tarfile.open(path, f"w:{kind[4:]}") as tar:
            tar.addfile(member("a/b", size=200), io.BytesIO(b"text" * 50))
    data = bytearray(path.read_bytes())
    for position, value in flipped:
        data[position % len(data)] = value
    path.write_bytes(data[: max(0, len(data) - cut)])
    with contextlib.suppress(ArtifactError):
        assert os.listdir(unpacked(path, kind))


def test_a_hard_link_without_its_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ArtifactError, match="gone"):
        unpacked(tar_of(tmp_path, member("link", kind=tarfile.LNKTYPE, to="gone")))


def test_backslashes_separate_directories_in_a_zip_from_windows(tmp_path: Path) -> None:
    info = zipfile.ZipInfo("bin\\run")
    info.create_system = 0
    with zipfile.ZipFile(tmp_path / "x.zip", "w") as packed:
        packed.writestr(info, "x")
    assert (unpacked(tmp_path / "x.zip", "zip") / "bin/run").read_text() == "x"


def test_private_files_and_directories_stay_private(tmp_path: Path) -> None:
    keys = member("keys", kind=tarfile.DIRTYPE, mode=0o700)
    into = unpacked(tar_of(tmp_path, keys, member("keys/id", mode=0o600)))
    modes = [stat.S_IMODE((into / name).stat().st_mode) for name in ("keys", "keys/id")]
    assert modes == [0o700, 0o600]
