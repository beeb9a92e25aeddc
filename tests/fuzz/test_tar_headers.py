"""Every reader of compressed tar archives rejects headers that would exhaust memory."""

import gzip
import io
import tarfile
import tracemalloc

import pytest

from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.artifact.unpack import unpack
from nomadpy.api_client.errors import CliError
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.runtime.errors import CorruptionError
from nomadpy.stacks.exporting.archives import check_archive
from nomadpy.state.persistence import archive as snapshot_archive

MIB = 1 << 20


def unpack_artifact(path, **limits):
    destination = path.parent / "unpacked"
    destination.mkdir()
    unpack(path, "tar.gz", path.name, destination, ArtifactSettings(**limits))
    return destination


def read_snapshot(path):
    with path.open("rb") as file:
        snapshot_archive.read(file, SCHEMA)


def entry(name, kind=tarfile.REGTYPE, **attributes):
    member = tarfile.TarInfo(name)
    member.type = kind
    for attribute, value in attributes.items():
        setattr(member, attribute, value)
    return member


def write_archive(directory, members, padding_bytes=0):
    path = directory / "data.tar.gz"
    with gzip.open(path, "wb", compresslevel=1) as stream:
        with tarfile.open(fileobj=stream, mode="w") as archive:
            archive.addfile(entry("data", tarfile.DIRTYPE))
            for member in members:
                archive.addfile(member, io.BytesIO(bytes(member.size)))
        stream.write(bytes(padding_bytes))
    return path


def entries_with_large_headers():
    return [entry(f"data/{number}", pax_headers={"comment": "x" * MIB}) for number in range(17)]


@pytest.mark.parametrize(
    ("read", "error"),
    [(check_archive, CliError), (unpack_artifact, ArtifactError), (read_snapshot, CorruptionError)],
)
@pytest.mark.parametrize(
    ("claimed_bytes", "actual_bytes", "count", "reason"),
    [
        (2**33, 17 * MIB, 1, "16 MiB"),
        (2**70, 17 * MIB, 1, "16 MiB"),
        (MIB, MIB, 17, "16 MiB"),
        # For these two, the reason depends on the Python version.
        (2**33, 0, 1, None),
        (0, 0, 2000, None),
    ],
)
def test_huge_or_endless_extended_headers_are_rejected(
    tmp_path, read, error, claimed_bytes, actual_bytes, count, reason
):
    header = entry("pax", tarfile.XHDTYPE, size=claimed_bytes).tobuf(tarfile.GNU_FORMAT)
    path = tmp_path / "data.tar.gz"
    path.write_bytes(gzip.compress((header + bytes(actual_bytes)) * count, 1))
    with pytest.raises(error, match=reason):
        read(path)


def test_the_limit_does_not_count_contents_padding_or_freed_entries(tmp_path):
    members = [entry("data/large", size=17 * MIB), *entries_with_large_headers()]
    assert check_archive(write_archive(tmp_path, members, padding_bytes=17 * MIB)) == 19


def test_global_headers_add_up_across_freed_entries(tmp_path):
    blocks = [entry("data", tarfile.DIRTYPE).tobuf()]
    for number in range(17):
        blocks.append(tarfile.TarInfo.create_pax_global_header({f"key{number}": "x" * MIB}))
        blocks.append(entry(f"data/{number}").tobuf())
    path = tmp_path / "data.tar.gz"
    path.write_bytes(gzip.compress(b"".join(blocks) + bytes(1024), 1))
    with pytest.raises(CliError, match="16 MiB"):
        check_archive(path)


def test_long_names_do_not_add_up_in_memory(tmp_path):
    path = write_archive(tmp_path, [entry(f"data/{number}{'x' * MIB}") for number in range(40)])
    tracemalloc.start()
    try:
        assert check_archive(path) == 41
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 20 * MIB


def test_the_headers_of_an_artifacts_entries_add_up(tmp_path):
    with pytest.raises(ArtifactError, match="16 MiB"):
        unpack_artifact(write_archive(tmp_path, entries_with_large_headers()))


def test_an_artifact_with_many_ordinary_headers_is_unpacked(tmp_path):
    attributes = {"comment": "x" * 12_000}
    members = [entry(f"data/{number}", pax_headers=attributes) for number in range(1500)]
    unpacked = unpack_artifact(write_archive(tmp_path, members), most_files=1501)
    assert len(list((unpacked / "data").iterdir())) == 1500


def test_a_hard_link_does_not_load_more_entries_than_the_limit(tmp_path):
    members = [entry("data/file"), entry("data/link", tarfile.LNKTYPE, linkname="data/file")]
    members += [entry(f"data/{number}") for number in range(100)]
    with pytest.raises(ArtifactError, match=r"more than 10 files.*decompression_file_count_limit"):
        unpack_artifact(write_archive(tmp_path, members), most_files=10)
