"""Only one process can use a data directory."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.data_dir_lock import LOCK_FILE, lock_data_dir


def test_error_names_the_holder_and_closing_releases_the_lock(tmp_path: Path) -> None:
    held = lock_data_dir(tmp_path)
    assert (tmp_path / LOCK_FILE).read_text() == f"{os.getpid()}\n"
    with pytest.raises(ConfigError, match=f"in use by another agent, process {os.getpid()}"):
        lock_data_dir(tmp_path)
    held.close()
    lock_data_dir(tmp_path).close()


def test_killing_the_holder_releases_the_lock(tmp_path: Path) -> None:
    program = (
        "import os, signal, sys, pathlib\n"
        "from nomadpy.runtime.files.data_dir_lock import lock_data_dir\n"
        "held = lock_data_dir(pathlib.Path(sys.argv[1]))\n"
        "os.kill(os.getpid(), signal.SIGKILL)\n"
    )
    finished = subprocess.run([sys.executable, "-c", program, str(tmp_path)], check=False)
    assert finished.returncode == -9
    lock_data_dir(tmp_path).close()
    assert (tmp_path / LOCK_FILE).read_text() == f"{os.getpid()}\n"


def test_the_lock_file_is_readable_by_its_owner_only(tmp_path: Path) -> None:
    lock_data_dir(tmp_path).close()
    assert (tmp_path / LOCK_FILE).stat().st_mode & 0o777 == 0o600


@pytest.mark.real_time
def test_the_lock_can_be_taken_on_a_full_disk(tmp_path):
    lock = "import pathlib, nomadpy.runtime.files.data_dir_lock as m; f = m.lock_data_dir(pathlib.Path()); print(m.is_locked('.')); f.close()"
    script = 'mount -t tmpfs -o size=4k full "$1" && cd "$1" && echo > filler && "$2" -c "$3"'
    command = ["unshare", "-rm", "sh", "-c", script, "-", tmp_path, sys.executable, lock]
    assert subprocess.check_output(command, text=True) == "True\n"
