"""Rows are filtered by namespace before pagination."""

from collections.abc import Iterable

from nomadpy.models.envelope import QueryOptions
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.pki.roles import Identity
from nomadpy.rpc.dispatch import CallContext
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.state.engine.ordered import SortedKeys, Span

CONTEXT = CallContext(peer=Identity(role="server", region="global"))
ROWS = Span(
    SortedKeys.of("012345"),
    lambda n: Evaluation(id=n, namespace=("default", "other")[int(n) % 2]),
)


def ids(rows: Iterable[Evaluation]) -> str:
    return "".join(row.id for row in rows)


def test_a_list_shows_one_namespace_or_all() -> None:
    assert ids(visible_to(CONTEXT, QueryOptions()).filter(ROWS)) == "024"
    assert ids(visible_to(CONTEXT, QueryOptions(namespace="other")).filter(ROWS)) == "135"
    assert ids(visible_to(CONTEXT, QueryOptions(namespace="none")).filter(ROWS)) == ""
    assert ids(visible_to(CONTEXT, QueryOptions(namespace="*")).filter(ROWS)) == "012345"


def test_table_ordered_by_namespace_scans_only_that_namespace() -> None:
    scanned: list[str | None] = []

    def read(namespace: str | None) -> Span[Evaluation]:
        scanned.append(namespace)
        return ROWS.where(lambda row: row.id == "0")

    assert ids(visible_to(CONTEXT, QueryOptions()).select(read)) == "0"
    assert ids(visible_to(CONTEXT, QueryOptions(namespace="*")).select(read)) == "0"
    assert scanned == ["default", None]


def test_pages_are_full_although_rows_are_omitted() -> None:
    options = QueryOptions(per_page=2)
    rows = visible_to(CONTEXT, options).filter(ROWS)
    result = Listing(rows, options, token=lambda row: row.id, row=lambda row: row.id)
    assert list(result.steps()) == []
    assert (result.rows, result.next_token) == (["0", "2"], "4")
