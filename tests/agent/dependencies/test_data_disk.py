"""Which write errors mean that the data disk has failed."""

import asyncio
import errno
import os
from unittest.mock import Mock

import pytest

from nomadpy.agent.dependencies.data_disk import DataDisk


@pytest.mark.parametrize(
    ("code", "is_failure"),
    [(errno.EIO, True), (errno.EROFS, True), (errno.ENOSPC, False), (errno.EDQUOT, False)],
)
def test_each_probe_writes_again_and_a_full_disk_has_not_failed(
    tmp_path, monkeypatch, code, is_failure
):
    (disk,) = DataDisk([str(tmp_path)]).dependencies()
    monkeypatch.setattr(os, "fsync", Mock(side_effect=[None, OSError(code, "failed"), None]))
    problems = [bool(asyncio.run(disk.probe()).problem) for _ in range(3)]
    assert problems == [False, is_failure, False]
