"""Download every object below a prefix of an S3 bucket into a directory."""

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit
from xml.etree import ElementTree

import msgspec

from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.artifact.source import Source

MAX_LISTING_BYTES = 4 << 20
_VIRTUAL_HOST = re.compile(r".+\.s3[.-].*amazonaws\.com(\.cn)?")

Download = Callable[[Source, Mapping[str, str], Path, int], Awaitable[None]]
"""Takes a source, query parameters, the file to create and the maximum size in bytes."""


async def fetch(source: Source, tree: Path, settings: ArtifactSettings, download: Download) -> int:
    """Fill `tree`, a new directory, and return the number of files. Raises ArtifactError."""
    parts = urlsplit(source.url)
    bucket_url, path = f"{parts.scheme}://{parts.netloc}", unquote(parts.path).strip("/")
    if not _VIRTUAL_HOST.fullmatch(parts.hostname or ""):
        bucket, _, path = path.partition("/")
        bucket_url += f"/{quote(bucket)}"
    prefix = f"{path}/" if path else ""
    bucket_source = msgspec.structs.replace(source, url=f"{bucket_url}/")
    files, bytes_left = 0, settings.most_bytes
    _make_directory(tree)
    async for key in _keys(bucket_source, prefix, tree.with_name("listing"), settings, download):
        names = key.removeprefix(prefix).split("/")
        if not key.startswith(prefix) or ".." in names:
            raise ArtifactError(f"the object {key!r} would be written outside the destination")
        if not names[-1]:
            continue  # A placeholder for an empty directory.
        target = tree
        for name in names:
            _make_directory(target)
            target /= name
        object_source = msgspec.structs.replace(source, url=f"{bucket_url}/{quote(key)}")
        await download(object_source, {}, target, bytes_left)
        target.chmod(0o644)
        files, bytes_left = files + 1, bytes_left - target.stat().st_size
    return files


async def _keys(
    bucket: Source, prefix: str, scratch: Path, settings: ArtifactSettings, download: Download
) -> AsyncIterator[str]:
    query, listed = {"list-type": "2", "prefix": prefix}, 0
    while True:
        await download(bucket, query, scratch, MAX_LISTING_BYTES)
        keys, token = _parse_listing(scratch)
        # An empty page counts too, so that a server cannot page forever.
        listed += max(len(keys), 1)
        if listed > settings.most_files:
            raise ArtifactError(
                f"the prefix has more than {settings.most_files:,} objects, the limit set by "
                "artifact.decompression_file_count_limit"
            )
        for key in keys:
            yield key
        if not token:
            return
        query["continuation-token"] = token


def _parse_listing(file: Path) -> tuple[list[str], str]:
    """Return the keys and the token of the next page, and delete the file."""
    try:
        root = ElementTree.parse(file).getroot()  # noqa: S314 - expat limits entity expansion
    except (ElementTree.ParseError, LookupError, ValueError) as cause:
        # The last two are for encodings that expat does not support.
        raise ArtifactError(f"the bucket listing is not valid XML: {cause}") from cause
    finally:
        file.unlink()
    keys = [key.text or "" for key in root.iterfind("{*}Contents/{*}Key")]
    return keys, root.findtext("{*}NextContinuationToken", "")


def _make_directory(path: Path) -> None:
    path.mkdir(exist_ok=True)
    path.chmod(0o755)
