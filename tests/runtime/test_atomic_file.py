"""Replacing a file after a writer has crashed."""

import os
import subprocess
import sys

from nomadpy.runtime.files.atomic_file import replace_file

CRASH = """
import os, pathlib, sys
from nomadpy.runtime.files.atomic_file import replace_file
os.fsync = os._exit
replace_file(pathlib.Path(sys.argv[1]), b"secret", 0o600)
"""


def test_a_crashed_writers_temporary_file_is_deleted_once_it_is_old(tmp_path):
    path = tmp_path / "key"
    subprocess.run([sys.executable, "-c", CRASH, path], check=False)
    (leftover,) = tmp_path.iterdir()
    replace_file(path, b"first", 0o600)
    assert leftover.read_bytes() == b"secret"

    others = {tmp_path / name for name in (".key.pem.7.new", ".key.7.old", ".key.mine.new")}
    for file in (leftover, *others):
        file.touch()
        os.utime(file, (0, 0))
    replace_file(path, b"second", 0o600)
    assert set(tmp_path.iterdir()) == {path, *others}
