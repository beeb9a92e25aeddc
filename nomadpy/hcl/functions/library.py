"""The table of all job file functions, by name."""

from collections.abc import Callable, Iterable
from functools import cache

from nomadpy.hcl.functions import (
    collections,
    dates,
    encoding,
    formatting,
    networks,
    numbers,
    text,
    yaml_text,
)
from nomadpy.hcl.functions.passwords import bcrypt
from nomadpy.hcl.functions.signature import Function, FunctionError, Parameter
from nomadpy.hcl.values import ANY

FILE_FUNCTIONS = (
    "abspath",
    "basename",
    "dirname",
    "file",
    "filebase64",
    "fileexists",
    "fileset",
    "pathexpand",
)


def library(
    new_uuid: Callable[[], str],
    random_bytes: Callable[[int], bytes],
    files: Iterable[Function] = (),
) -> dict[str, Function]:
    """Return all functions. `new_uuid` and `random_bytes` supply randomness for those that need it.

    files: implementations of FILE_FUNCTIONS if file access is allowed; otherwise those functions are rejected.
    """
    known = dict(_pure())
    known["uuidv4"] = Function("uuidv4", new_uuid)
    known["bcrypt"] = bcrypt(random_bytes)
    known |= {function.name: function for function in files}
    return known


@cache
def _pure() -> dict[str, Function]:
    modules = (collections, dates, encoding, formatting, networks, numbers, text, yaml_text)
    known = {function.name: function for module in modules for function in module.FUNCTIONS}
    known |= {
        name: Function(name, _reject_file_access, rest=Parameter("path", ANY))
        for name in FILE_FUNCTIONS
    }
    return known


def _reject_file_access(*_values: object) -> str:
    raise FunctionError("filesystem function disabled")
