"""Builders for example histories, one operation per call: (process, start, end, f, ...). Times are in milliseconds."""

from typing import Any

from nomadpy.faults.history import NEMESIS, History, Op

MS = 1_000_000


def call(
    process: int, start: int, end: int, f: str, outcome: str = "ok", **fields: Any
) -> list[Op]:
    """An invocation and its completion. got: the completion's value, if it differs from the invocation's."""
    got = fields.pop("got", fields.get("value"))
    version = fields.pop("version", None)
    phase = {"phase": fields.pop("phase", "safety"), "node": fields.pop("node", "n1")}
    key = {"key": fields.get("key", "")}
    return [
        Op(time=start * MS, type="invoke", process=process, f=f, **fields, **phase),
        Op(
            time=end * MS,
            type=outcome,
            process=process,
            f=f,
            value=got,
            version=version,
            **key,
            **phase,
        ),  # type: ignore[arg-type]
    ]


def write(process: int, start: int, end: int, cas: int, version: int | None, value: str, **kwargs: Any) -> list[Op]:  # fmt: skip
    """A check-and-set of the key x."""
    return call(
        process, start, end, "cas", key="x", value=value, cas=cas, version=version, **kwargs
    )


def cas_conflict(
    process: int, start: int, end: int, cas: int, version: int, value: str
) -> list[Op]:
    """A check-and-set that conflicted with this version and value."""
    return call(process, start, end, "cas", "fail", key="x", value=f"new-{start}", cas=cas, version=version, got=value)  # fmt: skip


def read(process: int, start: int, end: int, version: int, value: str | None, **kwargs: Any) -> list[Op]:  # fmt: skip
    """A read of the key x."""
    return call(process, start, end, "read", key="x", version=version, got=value, **kwargs)


def event(at: int, f: str, key: str = "", node: str = "") -> list[Op]:
    """A nemesis event."""
    return [Op(time=at * MS, type="info", process=NEMESIS, f=f, key=key, node=node)]


def history(*parts: list[Op]) -> History:
    """Combine operations into a history."""
    return History(op for part in parts for op in part)
