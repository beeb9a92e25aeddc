"""Build one page of a list: start at the token, filter, and stop when the page is full.

The next token identifies the first object of the next page, inclusive. Tokens that combine an
index and an ID are compared numerically.
"""

from collections.abc import Callable, Generator, Iterator
from typing import Any

from nomadpy.models.envelope import QueryOptions
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.reads import filter_expression
from nomadpy.server.kernel.reads.filter_values import SlowMatchError
from nomadpy.server.kernel.reads.list_pacing import Steps, Work
from nomadpy.state.engine.ordered import Span

Place = str | tuple[int, str] | tuple[str, str]
"""An object's sort key. A page token joins its parts with a dot."""

ALL_ROWS = QueryOptions()
"""Options for lists that are not paginated."""

STEP = 200
"""The number of objects scanned between pauses, which takes a few milliseconds."""
COMPARISONS = 5_000
"""How many comparisons a filter with `any`, `all` or `matches` makes between two pauses."""
STEP_BYTES = 1 << 20
"""The number of bytes encoded between pauses. A full allocation includes its entire job."""
_LAST = chr(0x10FFFF)


class Listing[T]:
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
        """Raises InvalidRequestError for an invalid filter or page size.

        objects: sorted, and read only as far as the page needs.
        token: returns an object's sort key.
        row: returns an object's row in the page.
        shown: returns what filters see, if not the object itself.
        descending: start with the last object, unless the request reverses the order.
        step: the number of objects between pauses. Use fewer for expensive rows.
        """
        if options.per_page < 0:
            raise InvalidRequestError("Expect a number for `per_page` query string parameter")
        self._matches = filter_expression.parse(options.filter) if options.filter else None
        self._objects, self._keep = objects.unfiltered()
        self._options = options
        self._token = token
        self._row = row
        self._filter_view = shown
        self._step = step
        self._descending = options.reverse is not descending
        self.rows: list[Any] = []
        self.next_token = ""
        self.redact: Callable[[object], object] = lambda obj: obj
        """Removes what the caller may not see from an object, before the filter reads it."""

    def steps(self) -> Steps:
        """Build the page incrementally. `Pace` drives the steps."""
        per_page, matches, filter_view = self._options.per_page, self._matches, self._filter_view
        compared = size = number = skipped = 0
        for obj in self._from_token():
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
                seen = self.redact(obj if filter_view is None else filter_view(obj))
                try:
                    is_match, work = matches.weigh(seen)
                except SlowMatchError:
                    is_match, work = (yield from beside_the_loop(matches, seen)), 0
                compared += work
                if not is_match:
                    continue
            if per_page and len(self.rows) == per_page:
                sort_key = self._token(obj)
                self.next_token = (
                    sort_key if isinstance(sort_key, str) else f"{sort_key[0]}.{sort_key[1]}"
                )
                return
            row = self._row(obj)
            self.rows.append(row)
            size += len(row) if type(row) is bytes else 0

    def _from_token(self) -> Iterator[T]:
        """The objects from the token on."""
        text = self._options.next_token
        lowest = self._objects.first_place() if text else None
        start = None if lowest is None else _parse_token(text, lowest, falls=self._descending)
        return self._objects.rows(start, falling=self._descending)


def beside_the_loop(matches: Callable[[object], bool], obj: object) -> Generator[Work, None, bool]:
    """Evaluate a slow filter off the event loop."""
    result: list[bool] = []
    yield lambda: result.append(matches(obj))
    return result[0]


def _parse_token(text: str, example: Any, *, falls: bool) -> Any:
    """Parse a page token into a sort key. example: a key from the same list."""
    if isinstance(example, str):
        return text
    head, dot, rest = text.partition(".")
    if not dot and falls:
        # A bare index starts at the first object with that index.
        rest = _LAST
    if not isinstance(example[0], int):
        return head, rest
    if not (head.isascii() and head.isdigit() and len(head) <= 20):
        raise InvalidRequestError(f"next_token {text!r} is not valid for this list")
    return int(head), rest
