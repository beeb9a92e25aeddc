"""Splits, frames, keys, sorting and programs, on local files."""

import ast
import bz2
import gzip
import io
import lzma
import os
import random
import sys
from pathlib import Path

import pytest

from nomadpy.cli.main import main
from nomadpy.mapreduce import splits, worker
from nomadpy.mapreduce.worker.programs import Programs
from nomadpy.mapreduce.worker.protocol import CHUNK_BYTES, AttemptError, Recipe, framed, unframed
from nomadpy.mapreduce.worker.records import MAX_LINE_BYTES, Keys, Sorter
from nomadpy.runtime.errors import InvalidRequestError

TEXT = "één\ntwo\n" * 20


def saved(path: Path, data: bytes) -> Path:
    path.write_bytes(data)
    return path


def texts(path: Path, split_bytes: int) -> list[bytes]:
    return [b"".join(splits.read(split)) for split in splits.cut([path], split_bytes)]


def test_each_line_is_in_exactly_one_split(tmp_path: Path) -> None:
    rng = random.Random(1)
    for _ in range(300):
        data = bytes(rng.choices(b"ab\t\r\n\n\xe9", k=rng.randrange(40)))
        actual = texts(saved(tmp_path / "in", data), rng.randint(1, 12))
        assert [line for text in actual for line in text.splitlines()] == data.splitlines()
    long = b"x" * (CHUNK_BYTES - 1)
    assert texts(saved(tmp_path / "in", long + b"\r\nb"), 1) == [long + b"\n", b"b"]


SAVED = {
    "bom.txt": TEXT.replace("\n", "\r\n").encode("utf-8-sig"),
    "mac.txt": TEXT.replace("\n", "\r").encode(),
    "two-members.GZ": gzip.compress(TEXT[:9].encode()) + gzip.compress(TEXT[9:].encode()),
    "two-streams.bz2": bz2.compress(TEXT[:9].encode()) + bz2.compress(TEXT[9:].encode()),
    "a.xz": lzma.compress(TEXT.encode()),
}


@pytest.mark.parametrize("name", SAVED)
def test_differently_saved_files_produce_the_same_lines(name: str, tmp_path: Path) -> None:
    assert b"".join(texts(saved(tmp_path / name, SAVED[name]), 16)) == TEXT.encode()


def test_input_that_would_be_misread_is_rejected_with_the_cause(tmp_path: Path) -> None:
    for name, data, cause in [
        ("a", TEXT.encode("utf-16"), "UTF-16"),
        ("a", TEXT.encode("utf-16-le"), "UTF-16"),
        ("a", gzip.compress(b"x", mtime=0), "Add .gz to its name"),
        ("a.gz", gzip.compress(TEXT.encode(), mtime=0)[:-9], "ended before"),
    ]:
        with pytest.raises(InvalidRequestError, match=cause):
            texts(saved(tmp_path / name, data), 1024)
    (split,) = splits.cut([saved(tmp_path / "log", b"a\n")], 1024)
    os.utime(split.path, (1, 1))
    with pytest.raises(InvalidRequestError, match="changed during the run"):
        list(splits.read(split))


def test_directory_lists_each_visible_file_once(tmp_path: Path) -> None:
    part, *_ = [saved(tmp_path / name, b"a") for name in ("part[0]", "_SUCCESS", ".crc")]
    assert splits.input_files([str(tmp_path), str(part), f"{tmp_path}/p*"]) == [part]


def test_truncated_transfer_is_detected() -> None:
    wire = b"".join(framed([b"one\n", b"", b"two\n"]))
    assert b"".join(unframed(io.BytesIO(wire))) == b"one\ntwo\n"
    for length in range(len(wire)):
        with pytest.raises(EOFError):
            list(unframed(io.BytesIO(wire[:length])))


def test_a_sort_that_spills_in_two_passes_equals_a_stable_sort_in_memory(tmp_path: Path) -> None:
    data = bytes(random.Random(2).choices(b"aB \x01\xff\t\n", k=10_000))
    keys = Keys(Recipe())
    records = list(keys.records(saved(tmp_path / "in", data)))
    sorter = Sorter(keys.order, tmp_path, 2000)
    assert list(sorter.sort(records)) == sorted(records, key=lambda line: line.split(b"\t")[0])
    assert sorter.spilled > len(records)
    assert os.listdir(tmp_path) == ["in"]


@pytest.mark.parametrize(
    ("sort_by", "ordered"),
    [("", "-3 1e1 9 90 x"), ("2r", "x 90 9 1e1 -3"), ("1,2nr", "90 1e1 9 x -3")],
)
def test_a_secondary_sort_orders_the_keys_of_one_partition(sort_by: str, ordered: str) -> None:
    keys = Keys(
        Recipe(reducers=7, separator=",", key_fields=2, partition_fields=1, sort_by=sort_by)
    )
    records = [f"k,{field},v\n".encode() for field in ordered.split()]
    assert sorted(records[2:] + records[:2], key=keys.order) == records
    assert len(set(map(keys.partition, records))) == 1


def test_a_line_without_a_tab_is_all_key_and_an_endless_one_is_rejected(tmp_path: Path) -> None:
    records = Keys(Recipe()).records
    assert list(records(saved(tmp_path / "a", b"a b\r\nc\td\te"))) == [b"a b\t\n", b"c\td\te\n"]
    with pytest.raises(AttemptError, match="more than 16 MiB"):
        list(records(saved(tmp_path / "a", bytes(MAX_LINE_BYTES + 1))))


@pytest.mark.real_time
def test_a_program_may_stop_reading_flood_its_log_and_match_nothing(tmp_path: Path) -> None:
    programs = Programs(Recipe(exit_codes=(0, 1)), tmp_path, dict(os.environ))
    command = r"""head -1; seq 30000 >&2
        printf 'reporter:counter:g,a b,%s\r\n' 5 -2 x '' >&2; printf '\377' >&2; grep x /dev/null"""
    output = programs.run("mapper", command, saved(tmp_path / "in", b"line\n" * 200_000))
    assert output.read_bytes() == b"line\n"
    assert programs.counters == {"g,a b": 3}
    with pytest.raises(AttemptError, match="more than 120 counters"):
        programs.run("reducer", "seq -f reporter:counter:g,%g,1 500 >&2", output)


def test_the_workers_program_needs_only_the_standard_library() -> None:
    imported = set()
    for path in Path(worker.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(), feature_version=(3, 9))):
            if isinstance(node, ast.Import):
                imported |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and not node.level:
                imported.add(node.module)
    assert {"ssl"} < {name.partition(".")[0] for name in imported} <= sys.stdlib_module_names


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("-output in", "already exists"),
        ("-input absent", "does not match any local file"),
        ("-input /dev/null", "not a regular file"),
        ("-file dos.sh", "CRLF"),
        ("-workers 0", "use a value from 1 to 40"),
        ("-split-size lots", "such as 64MiB"),
        ("-sort-by 2n", "within -key-fields"),
        ("-timeout 5", "use a duration"),
        ("-driver docker", "requires -image"),
        ("-cmdenv hunter2", "for flag -cmdenv: use NAME=VALUE"),
    ],
)
def test_errors_are_reported_before_anything_starts(
    flags: str,
    message: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    saved(tmp_path / "in", b"a\n")
    saved(tmp_path / "dos.sh", b"#!/bin/sh\r\ncat\r\n")
    line = f"mapreduce -address unix://{tmp_path}/none -input in -output out {flags}"
    assert main(line.split()) == 1
    assert message in capsys.readouterr().err
    assert sorted(os.listdir()) == ["dos.sh", "in"]


def test_a_link_back_to_the_input_directory_is_not_followed(tmp_path: Path) -> None:
    (tmp_path / "words").write_text("a")
    (tmp_path / "current").symlink_to(tmp_path)
    assert splits.input_files([str(tmp_path)]) == [tmp_path / "words"]
