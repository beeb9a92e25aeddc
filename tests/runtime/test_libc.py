"""The libc wrappers. Mounts and namespaces are tested through the drivers that use them."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from nomadpy.runtime import libc


def test_an_error_has_its_errno_and_subject():
    with pytest.raises(OSError, match="/run/netns/web") as raised:
        libc.setns(-1, libc.CLONE_NEWNET, "/run/netns/web")
    assert raised.value.errno == errno.EBADF


def test_a_c_library_without_the_function_is_reported(monkeypatch):
    monkeypatch.setattr(libc, "_libc", object())
    assert not libc.malloc_trim()
    assert not libc.prctl(libc.PR_SET_CHILD_SUBREAPER, 1)
    with pytest.raises(OSError, match="memfd_create") as raised:
        libc.memfd_create("key")
    assert raised.value.errno == errno.ENOSYS


def test_a_memory_file_is_not_inherited():
    with open(libc.memfd_create("key"), "wb") as file:
        assert os.readlink(f"/proc/self/fd/{file.fileno()}").startswith("/memfd:key")
        assert not os.get_inheritable(file.fileno())


def test_it_imports_without_site_packages():
    root = str(Path(libc.__file__).parents[2])
    script = (
        f"import sys; sys.path.append({root!r}); import nomadpy.runtime.libc; print(*sys.modules)"
    )
    loaded = subprocess.check_output([sys.executable, "-I", "-S", "-c", script], text=True).split()
    assert "ctypes" in loaded
    assert {"asyncio", "logging", "platform", "typing"}.isdisjoint(loaded)
