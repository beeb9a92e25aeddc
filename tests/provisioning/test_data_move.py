"""Both passes of `cluster move-data`, with the real rsync. tests/drill/test_default_disks.py moves a real host's data."""

import pytest

from nomadpy.provisioning.host import data_move

pytestmark = [pytest.mark.real_time, pytest.mark.needs_root]


@pytest.mark.parametrize("replacement", ["original", "replaced"])
def test_a_hard_link_that_is_replaced_during_the_move_becomes_its_own_file(
    tmp_path, monkeypatch, replacement
):
    """https://github.com/RsyncProject/rsync/issues/537"""
    # Both directories are on one disk.
    monkeypatch.setattr(data_move, "_check_target", lambda *_: None)
    source = tmp_path / "source"
    target = tmp_path / "target"
    source.mkdir()
    (source / "a").write_text("original")
    for name in "bc":
        (source / name).hardlink_to(source / "a")
    data_move.copy(print, str(source), str(target))

    (source / "b").unlink()
    (source / "b").write_text(replacement)
    data_move._finish_copy(print, source, source / "client", target)

    assert [(target / name).read_text() for name in "abc"] == ["original", replacement, "original"]
    assert (target / "a").samefile(target / "c")
    assert not (target / "a").samefile(target / "b")
