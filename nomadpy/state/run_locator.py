"""A compact index of archived runs, which takes 12 bytes per name instead of the 400 or so of a table's index.

A name's hash selects a bucket, and supplies a 4-byte tag. A bucket is a byte string of entries, each a tag and a location.
Tags can collide, so readers must check the run that they find. Changing the hash or the layout needs a new log format.
"""

import hashlib
import struct
from collections.abc import Iterator

from nomadpy.models.jobs.run import StoredRun

BUCKETS = 1 << 14
_ENTRY = struct.Struct(">4sQ")
ENTRY_BYTES = _ENTRY.size
_POSITIONS = 256

Name = tuple[str, ...]
"""A way to look up a run: the kind of name, and its parts."""
Location = tuple[int, int]
"""A segment's number, and a position in it."""


def id_name(run_id: str) -> Name:
    """Return the name of the run with this ID."""
    return "id", run_id


def key_name(namespace: str, job_id: str, key: str) -> Name:
    """Return the name of the job's run with this idempotency key."""
    return "key", namespace, job_id, key


def retry_name(run_id: str) -> Name:
    """Return the name of the run that retried this one."""
    return "retry_of", run_id


def run_job_name(namespace: str, run_job_id: str) -> Name:
    """Return the name of the runs whose allocations belonged to this job."""
    return "run_job", namespace, run_job_id


def names_of(row: StoredRun) -> list[Name]:
    """Return all of a run's names."""
    run = row.run
    names = [id_name(run.id)]
    if row.idempotency_key:
        names.append(key_name(run.namespace, run.job_id, row.idempotency_key))
    if run.retry_of:
        names.append(retry_name(run.retry_of))
    if run.run_job_id:
        names.append(run_job_name(run.namespace, run.run_job_id))
    return names


def hash_of(name: Name) -> tuple[int, bytes]:
    """Return a name's bucket and tag."""
    digest = hashlib.blake2b("\0".join(name).encode(errors="replace"), digest_size=8).digest()
    return int.from_bytes(digest[:4], "big") % BUCKETS, digest[4:]


def entry(tag: bytes, location: Location) -> bytes:
    """Encode an entry."""
    number, position = location
    return _ENTRY.pack(tag, number * _POSITIONS + position)


def locations(bucket: bytes, tag: bytes) -> Iterator[Location]:
    """Yield the locations of a bucket's entries with this tag."""
    for offset in _offsets(bucket, tag):
        yield divmod(_ENTRY.unpack_from(bucket, offset)[1], _POSITIONS)


def without(bucket: bytes, removed: list[bytes]) -> bytes:
    """Return a bucket without these entries. Raises KeyError if one is missing."""
    remaining = bytearray(bucket)
    for item in removed:
        offset = next(_offsets(remaining, item), None)
        if offset is None:
            raise KeyError(f"the run locator has no entry {item.hex()}")
        del remaining[offset : offset + ENTRY_BYTES]
    return bytes(remaining)


def _offsets(bucket: bytes | bytearray, prefix: bytes) -> Iterator[int]:
    """Yield the offsets of the entries that start with `prefix`."""
    offset = bucket.find(prefix)
    while offset >= 0:
        if offset % ENTRY_BYTES == 0:
            yield offset
        offset = bucket.find(prefix, offset + 1)
