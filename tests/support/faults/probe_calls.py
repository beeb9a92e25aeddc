"""Requests as a probe records them, for tests."""

from nomadpy.faults.history import Call, Op

MS = 1_000_000


def make_call(at_ms: int, took_ms: int = 10, error: str = "", probe: str = "web") -> Call:
    """Return one request. `error` is "" on success."""
    kind = "fail" if error else "ok"
    return Call(
        invoke=Op(time=at_ms * MS, type="invoke", process=1, f="get", key=probe),
        done=Op(time=(at_ms + took_ms) * MS, type=kind, process=1, f="get", key=probe, error=error),
    )
