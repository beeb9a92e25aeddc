"""Open a file that `docker save` wrote on the user's machine."""

import contextlib
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from nomadpy.agent.images.saved import UNREADABLE, ImageArchive
from nomadpy.api_client.errors import CliError
from nomadpy.models.images import Blob


@contextlib.contextmanager
def read_archive(path: Path, known: Mapping[str, Blob] | None = None) -> Iterator[ImageArchive]:
    """Open an uncompressed archive and hash its blobs, except `known` layers. Raises CliError."""
    with contextlib.ExitStack() as stack:
        try:
            archive = ImageArchive(stack.enter_context(tarfile.open(path, "r:")), known, stack)
        except UNREADABLE as error:
            raise CliError(
                f"Cannot read the image archive {path}: {error}\nCreate it with `docker save -o FILE IMAGE`."
            ) from error
        yield archive
