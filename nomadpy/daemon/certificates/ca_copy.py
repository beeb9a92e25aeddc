"""Keep a copy of the CA next to a server's Raft log, so that servers can restart after their
certificates expire.

If all servers were offline until their certificates expired, they cannot connect to each other,
so none has a state to sign from. This copy lets each one sign its own new certificate. The key
is wrapped the same way as in the log (pki/keyring.py).
"""

from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from nomadpy.models.access.root_key import RootKey
from nomadpy.runtime import logs
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.schema import NODE_AUTHORITY

if TYPE_CHECKING:
    from nomadpy.daemon.setup.server_process import ServerProcess

log = logs.get(__name__)

FILE = "node-authority"


def keep_authority(process: ServerProcess, folder: Path) -> None:
    """Read the CA copy in `folder`, and rewrite it whenever the state's CA changes."""
    file = folder / FILE
    try:
        process.server.core.kept_authority = msgspec.msgpack.decode(file.read_bytes(), type=RootKey)
    except FileNotFoundError:
        pass
    except (OSError, msgspec.DecodeError) as error:
        log.warning("cannot read the local copy of the CA", error=str(error))

    def follow(changes: ChangeSet) -> None:
        stored_ca = process.server.core.kept_authority
        # Replaying the log after a restart passes through CAs that were rotated out.
        if stored_ca is None or changes.index > stored_ca.modify_index:
            _write(file, process.store.snapshot().node_authority())

    process.store.subscribe(follow, [NODE_AUTHORITY.name])


def _write(file: Path, ca: RootKey | None) -> None:
    if ca is None:
        return
    try:
        replace_file(file, msgspec.msgpack.encode(ca), 0o600)
    except OSError as error:
        log.warning("cannot write the local copy of the CA", error=str(error))
