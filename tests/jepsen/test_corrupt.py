"""File corruption by nemeses, its handling at server startup, and detection of power cuts."""

from pathlib import Path

import pytest
from jepsen_style.nemesis.corrupt import DAMAGES, RECOVERY_ADVICE, flip, truncate, zero
from jepsen_style.nemesis.registry import NEMESES, family_of

from nomadpy.raft.storage.file_operations import RealFiles
from nomadpy.raft.storage.journal import Journal
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import CorruptionError


@pytest.mark.parametrize("seed", range(20))
def test_corruption_flips_a_bit_truncates_or_zeroes_a_page(tmp_path: Path, seed: int) -> None:
    file = tmp_path / "file"
    before = bytes([0xA5]) * 9000
    source = SeededEntropy(seed)

    file.write_bytes(before)
    assert file.name in flip(file, source)
    after = file.read_bytes()
    assert len(after) == len(before)
    assert sum((a ^ b).bit_count() for a, b in zip(before, after, strict=True)) == 1

    file.write_bytes(before)
    truncate(file, source)
    assert before.startswith(file.read_bytes())
    assert file.stat().st_size < len(before)

    file.write_bytes(before)
    zero(file, source)
    after = file.read_bytes()
    assert len(after) == len(before)
    assert 0 < after.count(0) <= 4096
    assert after.replace(b"\0", b"").strip(b"\xa5") == b""


@pytest.mark.parametrize("damage", sorted(DAMAGES))
@pytest.mark.parametrize("seed", range(25))
def test_corrupt_log_is_fully_read_or_rejected_with_instructions(
    tmp_path: Path, damage: str, seed: int
) -> None:
    directory = tmp_path / "log"
    journal = Journal(RealFiles(), str(directory), segment_bytes=4000)
    journal.set_hard_state(1, "me")
    for index in range(1, 60):
        journal.append(b"x" * (index * 37 % 300), index, 1)
        journal.sync()
    journal.close()
    original = list(journal.entries)
    source = SeededEntropy(f"{damage}/{seed}")
    file = source.choice(sorted(directory.glob("segment-*.log")))
    words = DAMAGES[damage](file, source)
    rejection = ""
    try:
        reopened = Journal(RealFiles(), str(directory))
    except CorruptionError as error:
        rejection = error.message
    else:
        # The bit is in a header field that nothing relies on.
        assert reopened.entries == original, words
        reopened.close()
    if rejection:
        assert str(directory) in rejection
        assert any(advice in rejection for advice in RECOVERY_ADVICE)


def test_faults_that_kill_processes_are_serialized() -> None:
    for name in NEMESES:
        if name.startswith(("power", "corrupt-log", "membership-re", "disk-eio", "lying")):
            assert family_of(name) == "processes", name
    assert family_of("disk-slow-one") == "disk-slow"
