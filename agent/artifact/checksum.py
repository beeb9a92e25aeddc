"""Verify a download against the checksum in the job."""

import hashlib
import hmac
import re
from typing import cast

import msgspec

from nomadpy.agent.artifact.settings import ArtifactError
from nomadpy.hcl.text_files import read_text

_BY_LENGTH = {32: "md5", 40: "sha1", 64: "sha256", 128: "sha512"}
_HEX = re.compile(r"[0-9a-fA-F]+")


class Checksum(msgspec.Struct, frozen=True):
    """kind: md5 | sha1 | sha256 | sha512. digest: lowercase hexadecimal."""

    kind: str
    digest: str

    def new(self) -> hashlib._Hash:
        """Return a new hash object."""
        return cast("hashlib._Hash", hashlib.new(self.kind, usedforsecurity=False))

    def check(self, counted: hashlib._Hash) -> None:
        """Raise ArtifactError if the digest does not match."""
        actual = counted.hexdigest()
        if not hmac.compare_digest(actual, self.digest):
            raise ArtifactError(
                f"{self.kind} checksum mismatch: got {actual}, expected {self.digest}. Check whether "
                "the source file changed or the job has the wrong checksum"
            )


def parse(text: str) -> Checksum | None:
    """Parse `KIND:DIGEST`, or a bare digest whose length implies the kind; None for "". Raises ArtifactError."""
    if not text:
        return None
    kind, _, digest = text.rpartition(":")
    kind = kind.lower() or _BY_LENGTH.get(len(digest), "")
    if (
        kind not in _BY_LENGTH.values()
        or _BY_LENGTH.get(len(digest)) != kind
        or not _HEX.fullmatch(digest)
    ):
        raise ArtifactError(
            f"invalid checksum {text!r}: use TYPE:DIGEST, where TYPE is md5, sha1, sha256 or sha512"
        )
    return Checksum(kind, digest.lower())


def list_text(data: bytes) -> str:
    """Decode a checksum file. The other file names in it may use any encoding."""
    try:
        return read_text(data)
    except ValueError:
        return data.decode(errors="replace")


def from_list(text: str, file_name: str, url_path: str = "") -> Checksum:
    """Find a file's checksum in the output of `sha256sum`, or in a file with a single digest. Raises ArtifactError.

    An entry such as `linux/app` matches the end of `url_path`. The longest match wins.
    """
    digests: list[str] = []
    by_name: dict[str, str] = {}
    for line in text.splitlines():
        # BSD: SHA256 (name) = digest. GNU: digest, a space, a space or an asterisk, name.
        bsd = re.fullmatch(r"\w+ \((.*)\) = (\w+)", line.strip())
        digest, _, name = (bsd[2], "", bsd[1]) if bsd else line.strip().partition(" ")
        name = name.strip().removeprefix("*").removeprefix("./")
        if digest and not name:
            digests.append(digest)
        elif digest and (name == file_name or url_path.endswith(f"/{name}")):
            by_name.setdefault(name, digest)
    if by_name:
        digests = [by_name[max(by_name, key=len)]]
    checksum = parse(digests[0]) if len(digests) == 1 else None
    if checksum is None:
        raise ArtifactError(f"the checksum file has no entry for {file_name!r}")
    return checksum
