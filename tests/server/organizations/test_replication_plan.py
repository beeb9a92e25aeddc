"""Which of the authoritative region's tokens another region copies."""

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.access.acl import Token
from nomadpy.models.cluster.regions import Shared, SharedRows
from nomadpy.server.organizations.regions.replication_plan import compare
from nomadpy.state.engine.store import StateStore

NOW_NS = 100


@pytest.mark.parametrize(
    ("expires_ns", "copied"),
    [(0, ["a", "b"]), (NOW_NS + 1, ["a", "b"]), (NOW_NS, ["b"]), (1, ["b"])],
)
def test_an_expired_token_is_skipped_and_the_rows_after_it_are_copied(expires_ns, copied):
    tokens = [
        Token(accessor_id="a", secret_id="sa", is_global=True, expires_ns=expires_ns),
        Token(accessor_id="b", secret_id="sb", is_global=True),
    ]
    rows = SharedRows(acl_tokens=tokens)
    shared = Shared(cluster_id="other", index=1, access_control=True, rows=rows)
    difference = compare(StateStore(SCHEMA).snapshot(), shared, "west", NOW_NS)
    assert [token.accessor_id for _, token in difference.put] == copied
