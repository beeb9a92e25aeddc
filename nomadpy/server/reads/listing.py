"""Build one page of a list: start at the token, filter, and stop when the page is full.

The next token identifies the first object of the next page, inclusive. Tokens that combine an
index and an ID are compared numerically.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import Any, Generic, TypeVar

from nomadpy.models.envelope import QueryOptions
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.reads import filter_expression
from nomadpy.server.reads.filter_values import SlowMatchError
from nomadpy.server.reads.list_pacing import Steps, Work
from nomadpy.state.engine.ordered import Span

T = TypeVar("T")

Place = str | tuple[int, str] | tuple[str, str]
"""Where an object stands in a list's order; written into a token with a dot between its parts."""

ALL_ROWS = QueryOptions()
"""For lists that the API does not cut into pages."""

STEP = 200
"""How many objects are looked at between two pauses: a few milliseconds of work."""
COMPARISONS = 5_000
"""How many comparisons a filter with `any`, `all` or `matches` makes between two pauses."""
STEP_BYTES = 1 << 20
"""How much is encoded between two pauses: a whole allocation holds its whole job."""
_LAST = chr(0x10FFFF)


class Listing(Generic[T]):
    """A page that is read in steps. `rows` and `next_token` are complete after the last one."""

    def __init__(
        self,
        objects: Span[T],
        options: QueryOptions,
        *,
        token: Callable[[T], Place],
        row: Callable[[T], Any],
        shown: Callable[[T], object] | None = None,
        descending: bool = False,
        step: int = STEP,
    ) -> None:
        """objects: in the list's order; only what the page needs is read.

        token: the place of an object in that order. row: what the page has of it. shown: what a filter sees of it, if not
        the object itself. descending: the last object comes first, unless the request reverses the order.
        step: how many objects are looked at between two pauses; fewer where a row is much work.
        Raises InvalidRequestError for a bad filter or page size.
        """
        if options.per_page < 0:
            raise InvalidRequestError("Expect a number for `per_page` query string parameter")
        self._matches = filter_expression.parse(options.filter) if options.filter else None
        self._objects, self._keep = objects.unfiltered()
        self._options = options
        self._token = token
        self._row = row
        self._shown = shown
        self._step = step
        self._falls = options.reverse is not descending
        self.rows: list[Any] = []
        self.next_token = ""

    def steps(self) -> Steps:
        """Do the work; `Pace` takes the steps."""
        per_page, matches, shown = self._options.per_page, self._matches, self._shown
        compared = size = number = skipped = 0
        for obj in self._begun():
            if self._keep is not None and not self._keep(obj):
                skipped += 1
                if skipped % STEP == 0:
                    yield None
                continue
            number += 1
            if number % self._step == 0 or compared > COMPARISONS or size > STEP_BYTES:
                compared = size = 0
                yield None
            if matches is not None:
                seen = obj if shown is None else shown(obj)
                try:
                    found, work = matches.weigh(seen)
                except SlowMatchError:
                    found, work = (yield from beside_the_loop(matches, seen)), 0
                compared += work
                if not found:
                    continue
            if per_page and len(self.rows) == per_page:
                place = self._token(obj)
                self.next_token = place if isinstance(place, str) else f"{place[0]}.{place[1]}"
                return
            row = self._row(obj)
            self.rows.append(row)
            size += len(row) if type(row) is bytes else 0

    def _begun(self) -> Iterator[T]:
        """The objects from the token on."""
        text = self._options.next_token
        lowest = self._objects.first_place() if text else None
        start = None if lowest is None else _place(text, lowest, falls=self._falls)
        return self._objects.rows(start, falling=self._falls)


def beside_the_loop(matches: Callable[[object], bool], obj: object) -> Generator[Work, None, bool]:
    """Evaluate a slow filter off the event loop."""
    found: list[bool] = []
    yield lambda: found.append(matches(obj))
    return found[0]


def _place(text: str, like: Any, *, falls: bool) -> Any:
    """The place that a token names. like: a place of the same list."""
    if isinstance(like, str):
        return text
    head, dot, rest = text.partition(".")
    if not dot and falls:
        # A bare index starts at the first object with that index.
        rest = _LAST
    if not isinstance(like[0], int):
        return head, rest
    if not (head.isascii() and head.isdigit() and len(head) <= 20):
        raise InvalidRequestError(f"next_token {text!r} is not valid for this list")
    return int(head), rest
