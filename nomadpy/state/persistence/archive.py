"""Write and read the file of `operator snapshot save`: a gzipped tar of `meta.json`, `state.bin` and `SHA256SUMS`.

state.bin is the stream of persist.py. meta.json has the index and term of the state, and who saved it when. SHA256SUMS
has a line for each of the two. A file is accepted only when both digests match and the stream decodes to its end.
"""

import gzip
import hashlib
import io
import tarfile
import tempfile
import zlib
from collections.abc import Callable, Iterable
from typing import IO, Any

import msgspec

from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.trust import TrustState
from nomadpy.runtime.archives.bounded_tar import BoundedTarFile
from nomadpy.runtime.errors import CorruptionError
from nomadpy.state.engine.incremental_free import release
from nomadpy.state.engine.modules import Schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import table_of
from nomadpy.state.persistence import persist
from nomadpy.state.persistence.row_decoder import Present
from nomadpy.state.schema import (
    ACL_TOKENS,
    ALLOCS,
    EVALS,
    JOIN_TOKENS,
    NODE_AUTHORITY,
    NODES,
    ONE_TIME_TOKENS,
    ROOT_KEYS,
    TRUST,
)
from nomadpy.state.tables import restore_mode

VERSION = 1
META, STATE, SUMS = "meta.json", "state.bin", "SHA256SUMS"
_READ = 256 << 10
_MAX_META = 16 << 20


class Server(msgspec.Struct, frozen=True, rename="pascal"):
    """A member of the Raft configuration at that index. It is informational and never restored."""

    id: str = msgspec.field(name="ID")
    address: str
    suffrage: str = "Voter"


class Meta(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A snapshot's metadata. `created` is in RFC 3339 format, and `by` is the server that took it."""

    id: str = msgspec.field(name="ID")
    index: int
    term: int
    version: int = VERSION
    created: str = ""
    by: str = ""
    servers: list[Server] = []


class Contents(msgspec.Struct, frozen=True):
    """A verified archive. `state` is its stream, positioned at the start, and the caller must close it.

    `log_format` is that of the source cluster. `redacted` means that its root keys have no key material.
    """

    meta: Meta
    size: int
    sha256: str
    counts: dict[str, int]
    state: IO[bytes]
    schema: Schema
    log_format: int = 1
    redacted: bool = False
    is_rehearsal: bool = False


def write(target: IO[bytes], meta: Meta, chunks: Iterable[bytes]) -> None:
    """Write an archive. Blocks for a time proportional to the state's size."""
    with tempfile.TemporaryFile() as state:
        digest = hashlib.sha256()
        for chunk in chunks:
            state.write(chunk)
            digest.update(chunk)
        size = state.tell()
        state.seek(0)
        encoded_meta = msgspec.json.encode(meta)
        sums = (
            f"{hashlib.sha256(encoded_meta).hexdigest()}  {META}\n{digest.hexdigest()}  {STATE}\n"
        )
        with (
            gzip.GzipFile(fileobj=target, mode="wb", compresslevel=3, mtime=0) as packed,
            tarfile.open(fileobj=packed, mode="w|") as tar,
        ):
            _add(tar, META, len(encoded_meta), io.BytesIO(encoded_meta))
            _add(tar, STATE, size, state)
            _add(tar, SUMS, len(sums), io.BytesIO(sums.encode()))


def read(source: IO[bytes], schema: Schema, present: Present | None = None) -> Contents:
    """Verify an archive and decode its state once. Blocks, and raises CorruptionError.

    Rows that equal those in `present` are reused, to save memory.
    """
    state = tempfile.TemporaryFile()  # noqa: SIM115 - the caller's from here on
    try:
        return _read(source, state, schema, present)
    except BaseException:
        state.close()
        raise


def _read(source: IO[bytes], state: IO[bytes], schema: Schema, present: Present | None) -> Contents:
    digests: dict[str, str] = {}
    meta_data = sums = b""
    size = 0
    try:
        with BoundedTarFile.open(fileobj=source, mode="r|gz") as tar:
            for member in tar:
                file = tar.extractfile(member)
                if file is None or member.name not in (META, STATE, SUMS) or member.name in digests:
                    raise CorruptionError(
                        f"not a snapshot: unexpected file {member.name!r} in the archive"
                    )
                digest = hashlib.sha256()
                while data := file.read(_READ):
                    digest.update(data)
                    if member.name == STATE:
                        state.write(data)
                        size += len(data)
                    elif member.size > _MAX_META:
                        raise CorruptionError(f"not a snapshot: {member.name} is too long")
                    elif member.name == META:
                        meta_data += data
                    else:
                        sums += data
                digests[member.name] = digest.hexdigest()
            # Read past the end of the tar, to check the gzip checksum and any trailing data.
            while source.read(_READ):
                pass
    except (tarfile.TarError, EOFError, zlib.error, OSError, RecursionError) as error:
        raise CorruptionError(f"not a snapshot, or a damaged one: {error}") from error
    lines = [line.partition("  ") for line in sums.decode("latin-1").splitlines()]
    expected = {name: digest for digest, _, name in lines}
    for name in (META, STATE):
        if name not in digests or digests[name] != expected.get(name):
            raise CorruptionError(f"the snapshot is damaged: the checksum of {name} does not match")
    try:
        meta = msgspec.json.decode(meta_data, type=Meta)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptionError(f"the snapshot's {META} cannot be read: {error}") from error
    if meta.version > VERSION:
        raise CorruptionError(
            f"the snapshot has version {meta.version}, but this release reads version {VERSION}; use a newer release"
        )
    state.seek(0)
    # The live state stays in memory, so avoid building a second copy just to verify the file.
    reader = persist.Reader(schema, only_check=(ALLOCS.name, EVALS.name), present=present)
    try:
        while data := state.read(_READ):
            reader.feed(data)
        restored = reader.finish()
    except persist.UNREADABLE as error:
        raise CorruptionError(f"snapshot cannot be decoded: {error}") from error
    if restored.snapshot.index != meta.index:
        raise CorruptionError(
            f"the snapshot's metadata has index {meta.index}, but its state has index {restored.snapshot.index}"
        )
    state.seek(0)
    snapshot = restored.snapshot
    keys = list(snapshot.root_keys())
    contents = Contents(
        meta=meta,
        size=size,
        sha256=digests[STATE],
        counts=reader.counts(),
        state=state,
        schema=schema,
        log_format=snapshot.log_format(),
        redacted=bool(keys) and not any(_has_material(key) for key in keys),
        is_rehearsal=restore_mode.is_rehearsal(snapshot),
    )
    decoded = [reader, restored]
    del reader, restored, snapshot
    release(decoded)
    return contents


def state_of(contents: Contents) -> Snapshot:
    """Decode the state in a verified archive, and close it."""
    with contents.state as state:
        return persist.read(iter(lambda: state.read(_READ), b""), contents.schema).snapshot


def without_secrets(snapshot: Snapshot) -> Snapshot:
    """Return the state without key material or the secrets of tokens, nodes and auth methods."""
    empty = {spec.name: table_of(spec) for spec in (ONE_TIME_TOKENS, JOIN_TOKENS)}
    tables = {**snapshot.tables, **empty}
    of_features = {spec.name: bare for spec, bare in snapshot.schema.hooks.redactions}
    for name, bare in (_BARE | of_features).items():
        writer = tables[name].writer()
        for key, row in tables[name].items():
            writer.put(key, bare(row))
        tables[name] = writer.commit()
    return snapshot.with_tables(tables)


def _without_material(key: RootKey) -> RootKey:
    return msgspec.structs.replace(
        key, signing_key_pem=b"", ca_key_pem=b"", data_key=b"", wrapped=None
    )


def _without_next_ca(trust: TrustState) -> TrustState:
    return msgspec.structs.replace(
        trust, next_ca=trust.next_ca and _without_material(trust.next_ca)
    )


def _without_id(row: Any) -> Any:
    return msgspec.structs.replace(row, secret_id="")


_BARE: dict[str, Callable[[Any], Any]] = {
    ROOT_KEYS.name: _without_material,
    NODE_AUTHORITY.name: _without_material,
    TRUST.name: _without_next_ca,
    NODES.name: _without_id,
    ACL_TOKENS.name: _without_id,
}


def _has_material(key: RootKey) -> bool:
    return bool(key.signing_key_pem or key.ca_key_pem or key.data_key or key.wrapped)


def _add(tar: tarfile.TarFile, name: str, size: int, data: IO[bytes]) -> None:
    member = tarfile.TarInfo(name)
    member.size, member.mode = size, 0o600
    tar.addfile(member, data)
