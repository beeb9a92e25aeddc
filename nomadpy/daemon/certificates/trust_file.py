"""Keep the trust bundle on disk, so that an agent enforces it from its first connection, even when it is cut off."""

from pathlib import Path

import msgspec
from cryptography import x509

from nomadpy.models.cluster.trust import TrustBundle
from nomadpy.pki.certificate_authority import UNREADABLE
from nomadpy.pki.issuing import read_pem
from nomadpy.pki.rotation import issued_by
from nomadpy.rpc.revocation_gate import PeerGate
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists

log = logs.get(__name__)

FILE = "trust.json"


def load_gate(data_dir: Path, certificate_file: Path, gate: PeerGate | None = None) -> PeerGate:
    """Load the saved bundle into a gate, and save each change. Raises ConfigError if the file is damaged."""
    path, gate = data_dir / FILE, gate or PeerGate()
    try:
        saved = msgspec.json.decode(path.read_bytes(), type=TrustBundle)
    except FileNotFoundError:
        pass
    except (OSError, msgspec.DecodeError) as cause:
        raise ConfigError(
            f"cannot read the certificate revocation list {path}: {cause}. Delete the file to make "
            "the agent refetch it from the servers"
        ) from cause
    else:
        if saved.cas and not _is_issued_by_any(certificate_file, saved.cas):
            # The certificate was replaced while the agent was stopped, as `cluster init -restore` does.
            saved = TrustBundle(
                revoked_keys=saved.revoked_keys, revoked_serials=saved.revoked_serials
            )
        gate.update(saved)
    gate.subscribe(lambda: _save(path, gate.bundle))
    return gate


def save_again(data_dir: Path, gate: PeerGate) -> None:
    """Make sure that the file is current. Raises OSError."""
    path, content = data_dir / FILE, _encode(gate.bundle)
    if not exists(path) or path.read_bytes() != content:
        replace_file(path, content, 0o600)


def _encode(bundle: TrustBundle) -> bytes:
    return msgspec.json.encode(bundle, order="deterministic")


def _save(path: Path, bundle: TrustBundle) -> None:
    try:
        replace_file(path, _encode(bundle), 0o600)
    except OSError as error:
        log.error("cannot save the trust bundle; retrying", file=str(path), error=str(error))


def _is_issued_by_any(certificate_file: Path, cas: tuple[bytes, ...]) -> bool:
    try:
        leaf = x509.load_pem_x509_certificate(read_pem(certificate_file))
        return any(issued_by(leaf, x509.load_pem_x509_certificate(ca)) for ca in cas)
    except UNREADABLE:
        return False
