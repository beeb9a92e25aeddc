"""Read PEM files leniently, accepting UTF-16, indentation, any line endings, and text between
blocks.
"""

import contextlib
import functools
import os
import re
import ssl
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path  # Importing it would slow down every CLI command.

_BLOCK = re.compile(rb"(-----BEGIN [\w ]+-----)((?:(?!-----).)*)(-----END [\w ]+-----)", re.DOTALL)
_LINE_LENGTH = 64


def plain_pem(data: bytes) -> bytes:
    """Return only the blocks, in the strict form of RFC 7468.

    Data without blocks, or with an incomplete one, is returned unchanged, so that its reader reports the error.
    """
    # Blocks are ASCII, which UTF-16 and UTF-32 only pad with zero bytes.
    text = data.replace(b"\0", b"")
    blocks = _BLOCK.findall(text)
    if not blocks or len(blocks) != text.count(b"-----BEGIN "):
        return data
    return b"".join(b"\n".join([begin, *_lines(body), end, b""]) for begin, body, end in blocks)


def certificates_in(data: bytes) -> list[bytes]:
    """Return only the certificate blocks, because a file can hold their key too."""
    blocks = (match[0] + b"\n" for match in _BLOCK.finditer(plain_pem(data)))
    return [block for block in blocks if block.partition(b"\n")[0].endswith(b" CERTIFICATE-----")]


def _lines(body: bytes) -> list[bytes]:
    if b":" in body:
        # A legacy encrypted key has headers, followed by an empty line.
        return [line.strip() for line in body.strip().splitlines()]
    joined = b"".join(body.split())
    return [joined[at : at + _LINE_LENGTH] for at in range(0, len(joined), _LINE_LENGTH)]


def verifying_context(
    *, cafile: str | Path | None = None, capath: str | None = None, cadata: str | None = None
) -> ssl.SSLContext:
    """Return a client context that trusts these CAs, or the system's, by the same rules on every Python version.

    Python 3.13 turns on strict X.509 checks, which reject certificates that Go, curl and older Pythons accept, such as those
    without an authority key identifier. Raises OSError.
    """
    context = ssl.create_default_context(cafile=cafile, capath=capath, cadata=cadata)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # The trusted certificate may be an intermediate CA without its issuer.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


@functools.cache
def system_context() -> ssl.SSLContext:
    """Return a shared client context that trusts the system's CAs. Callers must not modify it."""
    return verifying_context()


def client_context(ca_file: str, ca_folder: str = "") -> ssl.SSLContext:
    """Return a context that trusts these CAs, or the system's if both are empty. Raises OSError."""
    with _for_openssl(ca_file) as file:
        return verifying_context(cafile=file or None, capath=ca_folder or None)


def load_certificate(
    context: ssl.SSLContext,
    certificate_file: str | Path,
    key_file: str | Path = "",
    *,
    may_prompt: bool = True,
) -> None:
    """Give a context its certificate. Without `key_file`, the first file holds the key too. Raises OSError.

    may_prompt: whether to prompt for the password of an encrypted key, instead of failing.
    """
    with _for_openssl(certificate_file) as certificate, _for_openssl(key_file) as key:
        context.load_cert_chain(certificate, key or None, password=None if may_prompt else "")


def plain_path(ca_file: str) -> str:
    """Return a path with the plain form of a CA file, for libraries that accept only paths. They report an unreadable file."""
    try:
        with _for_openssl(ca_file) as file:
            return ca_file if file == ca_file else kept_copy(_read(file))
    except OSError:
        return ca_file


@functools.cache
def kept_copy(data: bytes) -> str:
    """Return the path of an in-memory file that lasts as long as the process."""
    from nomadpy.runtime import libc

    with open(libc.memfd_create("pem"), "wb", closefd=False) as copy:
        copy.write(data)
        return f"/proc/self/fd/{copy.fileno()}"


@contextlib.contextmanager
def _for_openssl(path: str | Path) -> Iterator[str | Path]:
    """Yield a path with the file's plain form. A copy exists in memory only, because it may hold a key."""
    # A pipe can be read only once, so it is left to OpenSSL.
    data = _read(path) if os.path.isfile(path) else b""
    normalized = plain_pem(data)
    if normalized == data or sys.platform != "linux":
        yield path
        return
    from nomadpy.runtime import libc  # ctypes would slow down every CLI command

    with open(libc.memfd_create("pem"), "wb") as copy:
        copy.write(normalized)
        copy.flush()
        yield f"/proc/self/fd/{copy.fileno()}"


def _read(path: str | Path) -> bytes:
    with open(path, "rb") as file:
        return file.read()
