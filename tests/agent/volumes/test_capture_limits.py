"""A volume at a limit is listed, and one beyond it is rejected with that limit."""

import os

import pytest

from nomadpy.agent.volumes.capture import tree
from nomadpy.agent.volumes.capture.errors import CopyError


def test_directories_can_be_nested_256_deep(tmp_path):
    deepest = tmp_path.joinpath(*["d"] * 256)
    os.makedirs(deepest)
    assert len(tree.Tree(tmp_path).scan().entries) == 257
    (deepest / "d").mkdir()
    with pytest.raises(CopyError, match="more than 256 deep"):
        tree.Tree(tmp_path).scan()


@pytest.mark.parametrize(
    ("limit", "message"), [("MAX_ENTRIES", "more than 3 files"), ("MAX_LISTING_BYTES", "paths")]
)
def test_a_listing_is_limited(tmp_path, monkeypatch, limit, message):
    monkeypatch.setattr(tree, limit, 3)
    for name in "ab":
        (tmp_path / name).touch()
    tree.Tree(tmp_path).scan()
    (tmp_path / "cd").touch()
    with pytest.raises(CopyError, match=message):
        tree.Tree(tmp_path).scan()
