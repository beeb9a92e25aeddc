"""A node recognizes static files, logs and uploads, and counts everything else in a volume as state."""

import contextlib
import gzip
import itertools
import os
import sqlite3

import pytest

from nomadpy.agent.volumes import inspection
from nomadpy.agent.volumes.inspection import inspect_directory

PNG = b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR"
STATIC = {
    "staticfiles.json": b"{}",
    "robots.txt": b"User-agent: *",
    "admin/css/base.5af66c1b1797.css": b"body {}",
    "admin/css/base.css.gz": gzip.compress(b"body {}", mtime=0),
    "admin/img/LICENSE": b"MIT",
    "admin/js/i18n/de.json": b"{}",
}


def fill(root, files):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)


def inspect(root):
    return inspect_directory(str(root), lambda: 0.0)


@pytest.mark.parametrize(
    "files",
    [
        {},
        STATIC,
        {".sprockets-manifest-0a1b.json": b"{}", "application-0a1b.js": b"alert()"},
        {
            "app.log": b"",
            "access.log.1": b"GET",
            "error.log.2.gz": gzip.compress(b"failed", mtime=0),
        },
        {"20270105.log": b"started", "error_log": b"failed"},
        {"2027/01/Photo.JPG": b"\xff\xd8\xff", "ab/cd/abcdkey": PNG, ".gitkeep": b""},
    ],
)
def test_static_files_logs_and_uploads_are_plain(tmp_path, files):
    fill(tmp_path, files)
    assert inspect(tmp_path) == "plain"


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("db.sqlite3", b""),
        ("leveldb/CURRENT", b"MANIFEST-000002\n"),
        ("rocksdb/000003.log", b""),
        ("badger/000001.vlog", b"\0"),
        ("bolt.png", bytes(16) + b"\xed\xda\x0c\xed"),
        ("lmdb/data.mdb", bytes(16) + b"\xde\xc0\xef\xbe"),
        ("app.mv.db", b"H:2,block:2"),
        ("dump.rdb", b"REDIS0011"),
        ("journal.log", b"\1\0\0\0"),
        ("dump.sql.gz", gzip.compress(b"CREATE TABLE", mtime=0)),
        ("repository.git/HEAD", b"ref: refs/heads/main"),
        ("site/.git/index.html", b""),
        ("flows.json", b"[]"),
        ("config/users.yaml", b"users: []"),
        ("admin/db.json", b"{}"),
        ("wp-includes/version.php", b"<?php"),
    ],
)
def test_one_file_that_may_be_state_decides(tmp_path, name, content):
    fill(tmp_path, STATIC | {name: content})
    assert inspect(tmp_path) == "state"


@pytest.mark.parametrize("name", ["shop", "shop.png", "shop.log"])
def test_sqlite_is_found_under_any_name(tmp_path, name):
    with contextlib.closing(sqlite3.connect(tmp_path / name)) as database:
        database.execute("CREATE TABLE orders (id)")
    assert inspect(tmp_path) == "state"


def test_symlinks_are_not_followed_and_pipes_are_not_opened(tmp_path):
    fill(tmp_path, {"outside/app.db": b"", "volume/app.css": b""})
    (tmp_path / "volume/directory").symlink_to(tmp_path / "outside")
    (tmp_path / "volume/file").symlink_to(tmp_path / "outside/app.db")
    os.mkfifo(tmp_path / "volume/pipe")
    assert inspect(tmp_path / "volume") == "plain"


def test_an_inspection_that_reaches_a_limit_says_so(tmp_path, monkeypatch):
    fill(tmp_path, {"a/b/c/photo.png": PNG})
    assert inspect_directory(str(tmp_path), itertools.count().__next__) == "partly plain"
    for limit in ("MAX_ENTRIES", "MAX_DEPTH"):
        with monkeypatch.context() as patch:
            patch.setattr(inspection, limit, 2)
            assert inspect(tmp_path) == "partly plain"


def test_a_missing_directory_is_unknown(tmp_path):
    assert inspect(tmp_path / "missing") == "unknown"
