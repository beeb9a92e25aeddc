"""The tables in docs/how-to/access-control.md list the supported capabilities."""

import re

from nomadpy.acl import policy
from tests.support.docs.doc_blocks import ROOT

TEXT = (ROOT / "docs/how-to/access-control.md").read_text(encoding="utf-8")
SECTION = TEXT[TEXT.index("## Policy rules") : TEXT.index("## Claims")]
WORD = re.compile(r"`([a-z-]+)`")


def words_of(row: str) -> set[str]:
    """Return the words in the first table row that starts with `row`."""
    line = next(line for line in SECTION.splitlines() if line.startswith(row))
    return set(WORD.findall(line.removeprefix(row)))


def test_every_capability_is_in_the_tables() -> None:
    levels = policy.NAMESPACE_POLICIES
    assert words_of("| `read` |") == set(levels["read"])
    assert words_of("| `write` |") == set(levels["write"]) - set(levels["read"])
    assert words_of("| `scale` |") == set(levels["scale"])
    documented = set(WORD.findall(SECTION))
    assert documented >= policy.NAMESPACE_CAPABILITIES
    for row, known in (
        ("| `variables { path", policy.VARIABLE_CAPABILITIES),
        ("| `node_pool", policy.NODE_POOL_CAPABILITIES),
        ("| `host_volume", policy.HOST_VOLUME_CAPABILITIES),
        ("| `operator`", policy.OPERATOR_CAPABILITIES),
    ):
        assert words_of(row) >= known, row
