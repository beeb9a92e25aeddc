"""Check and record a request for a management token by root on this server."""

import os

import msgspec

from nomadpy.config.model import Config
from nomadpy.daemon.setup.audit import audit_sink
from nomadpy.models.access.acl_requests import ACLToken, AdminTokenRequest
from nomadpy.models.gotime import from_ns
from nomadpy.pki.admin_proof import proof_path
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import DefiniteError, PermissionDeniedError

log = logs.get(__name__)

_MAX_NAME = 100


def authorize_admin(config: Config, request: AdminTokenRequest) -> ACLToken:
    """Use up the request's proof, and return the token to create. This blocks. Raises NomadError."""
    if not (config.server.enabled and os.path.isabs(config.server.data_dir) and request.proof):
        raise PermissionDeniedError
    try:
        proof_path(config.server.data_dir, request.proof).unlink()
    except OSError:
        raise PermissionDeniedError from None
    entropy, user = SystemEntropy(), "".join(filter(str.isprintable, request.user[:_MAX_NAME]))
    token = ACLToken(
        accessor_id=entropy.uuid(),
        secret_id=entropy.uuid(),
        type="management",
        name=f"{user} on {config.name[:_MAX_NAME]} (context admin)",
    )
    _audit(config, token)
    log.warning("admin access granted on this server", user=user, accessor_id=token.accessor_id)
    return token


def _audit(config: Config, token: ACLToken) -> None:
    """Write the event even if requests are not audited, because no existing token vouches for this one."""
    now, sink = from_ns(SystemClock.now_ns()), audit_sink(config)
    payload = {
        "id": token.accessor_id,
        "type": "audit",
        "version": 1,
        "stage": "AdminAccessGranted",
        "timestamp": now,
        "auth": {"accessor_id": token.accessor_id, "name": token.name, "global": False},
        "request": {"operation": "PUT", "endpoint": "/v1/agent/admin-token"},
    }
    line = msgspec.json.encode({"created_at": now, "event_type": "audit", "payload": payload})
    mode = int(sink.mode, 8)
    try:
        os.makedirs(os.path.dirname(os.path.abspath(sink.path)), 0o700, exist_ok=True)
        with open(sink.path, "ab", opener=lambda path, flags: os.open(path, flags, mode)) as file:
            file.write(line + b"\n")
            file.flush()
            if os.path.isfile(sink.path):
                os.fsync(file.fileno())
    except OSError as error:
        raise DefiniteError(
            f"no token was created, because the audit log {sink.path} cannot be written: {error.strerror}. "
            "Fix that, or use another server"
        ) from error
