"""The adapter is pinned to one exact PySyncObj source."""

import inspect
import socket
import sys

import pytest

from nomadpy.raft.messages import AppendEntries, FrameDecoder, encode_frame
from nomadpy.raft.pysyncobj_seam import PYSYNCOBJ_VERSION, check_pysyncobj


def test_importing_it_leaves_the_socket_module_usable() -> None:
    assert socket.inet_ntop(socket.AF_INET, bytes([127, 0, 0, 1])) == "127.0.0.1"


def test_another_version_or_source_is_rejected_with_advice() -> None:
    source = inspect.getsource(sys.modules["pysyncobj.syncobj"])
    check_pysyncobj(PYSYNCOBJ_VERSION, source)
    for version, text in (("0.3.18", source), (PYSYNCOBJ_VERSION, source + "\n")):
        with pytest.raises(RuntimeError, match=r"pip install pysyncobj==0\.3\.17"):
            check_pysyncobj(version, text)


def test_frames_survive_any_split_and_invalid_ones_are_rejected() -> None:
    message = AppendEntries(3, 2, 1, 7, 2, [(3, b"\x00" * 50), (3, b"")])
    data = encode_frame(message) * 3
    for step in (1, 7, 1000):
        decoder = FrameDecoder()
        decoded = []
        for start in range(0, len(data), step):
            decoded += decoder.feed(data[start : start + step])
        assert [m for _, m in decoded] == [message] * 3
    for bad in (b"\xff\xff\xff\xff", b"\x00\x00\x00\x01\x00", b"\x00\x00\x00\x02\x91\x63"):
        with pytest.raises(ValueError, match="raft frame"):
            FrameDecoder().feed(bad)
