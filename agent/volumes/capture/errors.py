"""The error of captures and of the workers that use them."""

import errno
from typing import Literal


class CopyError(Exception):
    """A volume could not be copied. problem: "pause" if the pause exceeded its limit, or "space" if a disk is too full."""

    def __init__(self, message: str, problem: Literal["pause", "space", "other"] = "other") -> None:
        super().__init__(message)
        self.problem = problem

    @classmethod
    def of(cls, error: Exception) -> CopyError:
        """Classify any error."""
        if isinstance(error, CopyError):
            return error
        is_full = isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
        return cls(str(error) or type(error).__name__, "space" if is_full else "other")
