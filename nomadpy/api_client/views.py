"""Read API documents through their wire structs.

A view is only for reading. It lacks the fields of newer servers and has defaults for those that older ones omit, so
whatever is sent back or hashed must be the document itself.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.runtime.errors import NomadError


def view[View: msgspec.Struct](kind: type[View], document: msgspec.Struct | dict[str, Any]) -> View:
    """Return a document as a struct. Raises CliError."""
    try:
        return msgspec.convert(document, kind)
    except msgspec.ValidationError:
        from nomadpy.jobspec.parsing.decode import decode
    try:
        # The API also accepts null for any field, and durations as text.
        return msgspec.convert(decode(document, kind), kind)
    except (NomadError, msgspec.ValidationError) as error:
        raise CliError(f"Cannot read a {kind.__name__}: {error}") from error


def views[View: msgspec.Struct](
    kind: type[View], documents: Iterable[msgspec.Struct | dict[str, Any]] | None
) -> list[View]:
    """Like `view`, for a list that may be null."""
    return [view(kind, document) for document in documents or ()]
