"""Reject JSON with too many values before parsing it. The parser holds the GIL, so a worker thread would not help."""

from nomadpy.runtime.errors import InvalidRequestError

MAX_VALUES = 1_000_000
"""A fully specified job with the maximum number of groups and tasks has about a third as many."""
_PIECE_BYTES = 128 * 1024


def check_values(text: bytes) -> None:
    """Raise InvalidRequestError when there are more than MAX_VALUES. An empty list or object counts twice."""
    if len(text) <= MAX_VALUES:
        return
    values, quotes, escape = 0, 0, b""
    for at in range(0, len(text), _PIECE_BYTES):
        piece = (escape + text[at : at + _PIECE_BYTES]).replace(b"\\\\", b"")
        escape = b"\\" if piece.endswith(b"\\") else b""
        parts = piece.replace(b'\\"', b"").split(b'"')
        outside_strings = b"".join(parts[quotes % 2 :: 2])
        quotes += len(parts) - 1
        values += sum(map(outside_strings.count, b",[{"))
        if values > MAX_VALUES:
            raise InvalidRequestError(
                f"the JSON has more values than the limit of {MAX_VALUES}; split it into several jobs or requests"
            )
