"""HCL functions that access the file system, such as `file`, `fileset`, and `pathexpand`. Available only in the CLI."""

import base64
import os
from pathlib import Path

from nomadpy.hcl.functions.signature import Function, FunctionError, text
from nomadpy.hcl.values import set_of
from nomadpy.runtime.files.presence import is_dir, is_file

MAX_BYTES = 4 * 1024 * 1024
"""The maximum file size."""


def file_functions(folder: str) -> list[Function]:
    """Return the functions. Relative paths are resolved against `folder`, the job file's directory."""

    def absolute(path: str) -> str:
        return os.path.normpath(Path(folder, Path(path).expanduser()))

    def read(path: str) -> bytes:
        resolved = absolute(path)
        try:
            with Path(resolved).open("rb") as file:
                data = file.read(MAX_BYTES + 1)
        except OSError as cause:
            raise FunctionError(f"cannot read {resolved}: {cause.strerror}") from cause
        if len(data) > MAX_BYTES:
            raise FunctionError(f"{resolved} is larger than {MAX_BYTES} bytes")
        return data

    def read_text(path: str) -> str:
        try:
            return read(path).decode()
        except UnicodeDecodeError as cause:
            raise FunctionError(
                f"contents of {absolute(path)} are not valid UTF-8; use filebase64"
            ) from cause

    def exists(path: str) -> bool:
        resolved = absolute(path)
        try:
            if is_dir(resolved):
                raise FunctionError(f"{resolved} is a directory, not a file")
            return is_file(resolved)
        except OSError as cause:
            raise FunctionError(f"cannot check {resolved}: {cause.strerror}") from cause

    def matching(path: str, pattern: str) -> object:
        root = Path(absolute(path))
        if Path(pattern).is_absolute() or ".." in Path(pattern).parts:
            raise FunctionError("the pattern must not match paths outside the directory")
        try:
            if is_dir(root):
                os.scandir(root).close()  # glob() skips a directory that it cannot read.
            return set_of(
                [str(match.relative_to(root)) for match in root.glob(pattern) if is_file(match)]
            )
        except (OSError, ValueError) as cause:
            raise FunctionError(f"cannot list {root}: {cause}") from cause

    path = (text("path"),)
    return [
        Function("abspath", absolute, path),
        Function("basename", lambda value: os.path.basename(value.rstrip("/")) or "/", path),
        Function("dirname", lambda value: os.path.dirname(value) or ".", path),
        Function("file", read_text, path),
        Function("filebase64", lambda value: base64.b64encode(read(value)).decode(), path),
        Function("fileexists", exists, path),
        Function("fileset", matching, (text("path"), text("pattern"))),
        Function("pathexpand", lambda value: str(Path(value).expanduser()), path),
    ]
