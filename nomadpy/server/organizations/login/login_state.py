"""The encrypted OIDC `state` parameter, which lets any server complete a login.

A login can start on one server and finish on another, or under a new leader, so servers store
nothing. The required data travels in the URL, encrypted with the cluster's root key and valid
for EXPIRY_NS. The state's ID is also the request ID of the token write (fsm/dedup.py), which
makes it single-use.
"""

import base64
import binascii
import hmac

import msgspec

from nomadpy.models.access.variable import Sealed
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import CorruptionError, InvalidRequestError
from nomadpy.state.engine.snapshot import Snapshot

EXPIRY_NS = 300 * 1_000_000_000
MAX_STATE = 8192
"""The maximum length of the state parameter, in characters."""
_NAMESPACE, _PATH = "", "oidc login"
"""No variable can have these values, so login states and variables cannot be confused."""
_LOGIN_HINT = "log in again with `nomadpy login`"


class LoginState(msgspec.Struct, frozen=True):
    """One login in progress. `verifier` is the PKCE verifier, or "" without PKCE. `expires_ns` is
    Unix time.
    """

    id: str
    method: str
    redirect_uri: str
    nonce: str
    verifier: str
    expires_ns: int

    def __repr__(self) -> str:
        """Omit secrets, so that this is safe to log."""
        return f"LoginState(id={self.id!r}, method={self.method!r})"


def seal(state: LoginState, snapshot: Snapshot, keyring: Keyring, entropy: Entropy) -> str:
    """Encrypt a login state for use in a URL."""
    key = snapshot.active_root_key()
    if key is None:
        raise InvalidRequestError("the cluster has no root key yet; try again", status=500)
    items = {name: str(value) for name, value in msgspec.structs.asdict(state).items()}
    sealed = keyring.encrypt(keyring.open(key), _NAMESPACE, _PATH, items, entropy)
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(sealed)).decode().rstrip("=")


def unseal(text: str, snapshot: Snapshot, keyring: Keyring) -> LoginState:
    """Decrypt a login state. Raises InvalidRequestError if this cluster did not issue it."""
    unknown = InvalidRequestError(f"the login state was not issued by this cluster: {_LOGIN_HINT}")
    if len(text) > MAX_STATE:
        raise unknown
    try:
        data = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
        sealed = msgspec.msgpack.decode(data, type=Sealed)
        key = next(key for key in snapshot.root_keys() if key.key_id == sealed.key_id)
        items = keyring.decrypt(keyring.open(key), _NAMESPACE, _PATH, sealed)
        return msgspec.convert(items, LoginState, strict=False)
    except (
        binascii.Error,
        msgspec.MsgspecError,
        CorruptionError,
        StopIteration,
        ValueError,
    ) as cause:
        raise unknown from cause


def check_state(
    state: LoginState, *, method: str, redirect_uri: str, nonce: str, now_ns: int
) -> None:
    """Raise InvalidRequestError if a login has expired or its parameters have changed."""
    if now_ns > state.expires_ns:
        raise InvalidRequestError(
            f"the login took longer than {EXPIRY_NS // 1_000_000_000} seconds: {_LOGIN_HINT}"
        )
    if state.method != method:
        raise InvalidRequestError(
            f"the login was started with auth method {state.method}, not {method}"
        )
    if state.redirect_uri != redirect_uri:
        raise InvalidRequestError("the redirect URI does not match the one used to start the login")
    if not hmac.compare_digest(state.nonce.encode(), nonce.encode()):
        raise InvalidRequestError("the client nonce does not match the one used to start the login")
