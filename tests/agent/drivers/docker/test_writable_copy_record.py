"""A partial copy of a mounted file is never saved as the task's data."""

import errno
import io
from unittest.mock import Mock

import pytest

from nomadpy.agent.drivers.docker.writable_copies import WritableCopy, written_files
from nomadpy.models.allocations.written_file import WrittenFile


def test_an_interrupted_update_is_not_mistaken_for_a_write_by_the_task(tmp_path):
    copy, file = WritableCopy(tmp_path, "web", "/etc/app.conf"), WrittenFile(mode=0o600)
    copy.fill(io.BytesIO(b"first version"), file)
    failing = Mock(read=Mock(side_effect=[b"second", OSError(errno.EIO, "read failed")]))
    with pytest.raises(OSError, match="read failed"):
        copy.fill(failing, file)
    assert written_files(str(tmp_path)) == []

    copy.fill(io.BytesIO(b"second version"), file)
    copy.path.write_bytes(b"the task's")
    assert [written.content for written in written_files(str(tmp_path))] == [b"the task's"]
