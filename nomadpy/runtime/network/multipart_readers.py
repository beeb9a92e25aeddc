"""aiohttp's multipart readers, adapted to bodies that strangers and tasks send."""

from typing import Any

from aiohttp import multipart
from multidict import CIMultiDict, CIMultiDictProxy

_MAX_PREAMBLE_LINES = 100


class PartReader(multipart.BodyPartReader):
    """Hides Content-Disposition from aiohttp, which loses its place after a `_charset_` field and logs malformed values."""

    def __init__(
        self, boundary: bytes, headers: CIMultiDictProxy[str], *args: Any, **kwargs: Any
    ) -> None:
        others = CIMultiDict(headers)
        self.disposition = others.popall("Content-Disposition", [""])[0]
        super().__init__(boundary, CIMultiDictProxy(others), *args, **kwargs)


class MultipartReader(multipart.MultipartReader):
    """Limits the preamble, which aiohttp skips line by line without yielding to other tasks."""

    part_reader_cls = PartReader
    _preamble_lines = 0

    async def _readline(self) -> bytes:
        if self._at_bof:
            if self._preamble_lines > _MAX_PREAMBLE_LINES:
                raise ValueError(
                    f"its first {_MAX_PREAMBLE_LINES} lines lack the boundary that Content-Type names"
                )
            self._preamble_lines += 1
        return await super()._readline()
