"""Decide which image builds must not overlap.

A Dockerfile can start from another service's image without the Compose file declaring that. Such builds keep their order.
"""

import contextlib
import hashlib
import os
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from fnmatch import fnmatchcase
lazy import fcntl

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import private_directory
from nomadpy.importers.target import ImageSource
from nomadpy.runtime.printable import one_line

_MAX_DOCKERFILE_BYTES = 1 << 20
_IMAGE = re.compile(r"(?im)^\s*FROM\s+(?:--\S+\s+)*(\S+)|[-,=]from=([^\s,]+)")
_VARIABLE = re.compile(r"\$\{[^}]*\}+|\$\w+")
_ANY = "*"


def predecessors(sources: Sequence[ImageSource]) -> list[set[int]]:
    """Return the indexes of the earlier builds that each build waits for."""
    inputs = [_input_patterns(source) for source in sources]

    def uses(user: int, other: int) -> bool:
        return any(fnmatchcase(_name(sources[other].tag), pattern) for pattern in inputs[user])

    def are_related(first: int, second: int) -> bool:
        one, other = sources[first], sources[second]
        return (
            _with_version(one.tag) == _with_version(other.tag)
            or (one.build, one.dockerfile) == (other.build, other.dockerfile)
            or uses(first, second)
            or uses(second, first)
        )

    return [
        {earlier for earlier in range(index) if are_related(earlier, index)}
        for index in range(len(sources))
    ]


def _input_patterns(source: ImageSource) -> set[str]:
    """Return patterns for the names of the images that a build may read. A variable can stand for anything."""
    if not (text := source.dockerfile or _read_dockerfile(source.build)):
        return {_ANY}
    text = re.sub(r"[\\`][ \t]*\r?\n", "", re.sub(r"(?m)^[ \t]*#.*\n", "", text))
    images = [base or mounted for base, mounted in _IMAGE.findall(text)]
    images += [word.partition("docker-image://")[2] for word in source.build]
    return {_name(_VARIABLE.sub(_ANY, image).strip("\"'")) for image in images if image}


def _read_dockerfile(arguments: Sequence[str]) -> str:
    """Return "" if it is remote or unreadable."""
    named = (word.removeprefix("--file=") for word in arguments if word.startswith("--file="))
    path = next(named, os.path.join(arguments[-1], "Dockerfile"))
    try:
        if not os.path.isfile(path) or os.path.getsize(path) > _MAX_DOCKERFILE_BYTES:
            return ""
        with open(path, encoding="utf-8-sig", errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def _name(image: str) -> str:
    """Leave out the registry, path and version, which can be spelled in several ways."""
    return re.split("[:@]", image.rpartition("/")[2])[0]


def _with_version(tag: str) -> str:
    name = tag.rpartition("/")[2]
    return name if ":" in name else f"{name}:latest"


@contextlib.contextmanager
def exclusive_tags(tags: Collection[str], report: Callable[[str], object]) -> Iterator[None]:
    """Keep this user's other commands from building these tags, or one would deploy the image that another has built."""
    with contextlib.ExitStack() as locks:
        for tag in sorted(tags):
            name = hashlib.sha256(tag.encode()).hexdigest()[:16]
            try:
                lock = locks.enter_context(open(private_directory("builds") / name, "ab"))
            except OSError as error:
                raise CliError(
                    f"Cannot create {error.filename}: {error.strerror}. Set NOMADPY_CONFIG_DIR to a writable directory."
                ) from error
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                report(one_line(f"Waiting for another command that builds {tag}"))
                fcntl.flock(lock, fcntl.LOCK_EX)
        yield
