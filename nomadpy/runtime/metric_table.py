"""Tables of gauges, with one row per object, such as a task or job, and one column per gauge.

Call `table.put(key, labels, values)` when an object changes. Labels are rendered once, not on every scrape. A table holds at
most MAX_ROWS rows, and `dropped` counts the rest.
"""

from collections.abc import Callable, Container, Hashable, Iterator, Sequence

import msgspec

MAX_ROWS = 20_000

Values = Sequence[float | None]
"""One value per column, or None if the object does not have that gauge."""


class _Row:
    """A row's labels: `own` excludes the node's labels, and `text` and `json` are all labels in Prometheus and JSON form."""

    __slots__ = ("json", "own", "text", "values")

    def __init__(self, own: dict[str, str], text: str, json: str) -> None:
        self.own = own
        self.text = text
        self.json = json
        self.values: Values = ()


class GaugeTable:
    """Gauges that keep their values until their row is replaced or dropped."""

    def __init__(
        self, names: Sequence[str], base: dict[str, str], text: Callable[[dict[str, str]], str]
    ) -> None:
        """base: labels of every row. text: renders labels for Prometheus."""
        self.names = tuple(names)
        self.dropped = 0
        self._base = base
        self._text = text
        self._rows: dict[Hashable, _Row] = {}

    def __len__(self) -> int:
        return len(self._rows)

    def put(self, key: Hashable, labels: dict[str, str], values: Values) -> None:
        """Set an object's gauges. Values must be finite."""
        row = self._rows.get(key)
        if row is None or row.own != labels:
            if row is None and len(self._rows) >= MAX_ROWS:
                self.dropped += 1
                return
            all_labels = {**self._base, **labels}
            json = msgspec.json.encode(all_labels).decode()
            row = self._rows[key] = _Row(labels, self._text(all_labels), json)
        row.values = values

    def drop(self, key: Hashable) -> None:
        """Remove an object's row."""
        self._rows.pop(key, None)

    def keep(self, keys: Container[Hashable]) -> None:
        """Remove all rows except these."""
        for key in [key for key in self._rows if key not in keys]:
            del self._rows[key]

    def clear(self) -> None:
        self._rows.clear()

    def json_rows(self) -> Iterator[str]:
        """Yield each gauge as JSON, in Nomad's MetricsSummary format."""
        for column, name in enumerate(self.names):
            for row in self._rows.values():
                if (value := row.values[column]) is not None:
                    yield f'{{"Name":"{name}","Value":{value},"Labels":{row.json}}}'

    def lines(
        self, prometheus_name: Callable[[str], str], header: Callable[[str], str] | None = None
    ) -> Iterator[str]:
        """Gauges as lines of Prometheus' text format. header: returns the comment lines for a name."""
        for column, name in enumerate(self.names):
            metric_name = prometheus_name(name)
            rows = [
                f"{metric_name}{row.text} {value}"
                for row in self._rows.values()
                if (value := row.values[column]) is not None
            ]
            if rows:
                yield header(name) if header else f"# TYPE {metric_name} gauge"
                yield from rows
