"""Keyring.*: manage root keys, and publish the public keys for workload identities."""

import msgspec

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.operator import RootKeyMeta
from nomadpy.models.envelope import Answer
from nomadpy.pki.identity import discovery_document, jwks
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import keyring
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.access.keyring.key_rotation import KeyRotation
from nomadpy.server.kernel.endpoint_base import Services, commit, written
from nomadpy.server.kernel.reads.query import Found, truth
from nomadpy.state.engine.snapshot import Snapshot

ALGORITHM = "aes256-gcm"


class RootKeys:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._keyring = services.keyring
        self._keys = services.duties.of(KeyRotation)
        register = services.router.register
        register(keyring.JWKS, self.jwks)
        register(keyring.DISCOVERY, self.discovery)
        register(keyring.LIST, self.list)
        register(keyring.ROTATE, self.rotate)
        register(keyring.DELETE, self.delete)

    async def jwks(self, _: CallContext, request: calls.Read) -> Answer:
        """The public keys that verify workload identities."""

        def read(snapshot: Snapshot) -> Found:
            opened = [self._keyring.open(key) for key in snapshot.root_keys()]
            return Found(index=snapshot.table_index("root_keys"), value=jwks(opened))

        options = msgspec.structs.replace(request.options, allow_stale=True)
        return await self._queries.answer(options, [("table", "root_keys")], read)

    async def discovery(self, _: CallContext, _request: calls.Read) -> Answer:
        """The OIDC discovery document. Raises NotFoundError without an issuer."""
        issuer = self._core.settings.identities.issuer
        if not issuer:
            raise NotFoundError("OIDC Discovery endpoint disabled")
        return Answer(body=msgspec.json.encode(discovery_document(issuer)))

    async def list(self, _: CallContext, request: calls.Read) -> Answer:
        """List root key metadata."""

        def read(snapshot: Snapshot) -> Found:
            rows = [key_meta(key) for key in snapshot.root_keys()]
            return Found(index=snapshot.table_index("root_keys"), value=rows)

        return await self._queries.answer(request.options, [("table", "root_keys")], read)

    async def rotate(self, _: CallContext, request: calls.Write) -> Answer:
        """Create a root key that becomes active now, or at `publish_time` (Unix nanoseconds).

        With `full`, all variables are re-encrypted in the background.
        """
        full = truth(request.flags, "full")
        publish_time = _publish_time(request.flags.get("publish_time", ""))
        if request.flags.get("algo", ALGORITHM) not in ("", ALGORITHM):
            raise InvalidRequestError(
                f'the only supported root key algorithm is "{ALGORITHM}"', status=500
            )
        if full and publish_time:
            raise InvalidRequestError(
                "keyring cannot be prepublished and full rotated at the same time", status=500
            )
        key = await self._keys.new_key(
            state="prepublished" if publish_time else "active", publish_time=publish_time
        )
        applied = await self._core.propose(
            commands.RootKeyUpsert(key=key, full=full), request_id=request.options.request_id
        )
        # A retried rotation already created its key.
        stored = self._core.snapshot().root_keys()
        key = next((k for k in stored if k.create_index == applied.index), key)
        return written({"Key": key_meta(key), "Index": applied.index}, applied.index)

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete an inactive key. `force` is required if it still encrypts variables."""
        if not request.id:
            raise InvalidRequestError("root key ID is required", status=500)
        return await commit(
            self._core,
            commands.RootKeyDelete(key_id=request.id, force=truth(request.flags, "force")),
            request.options,
        )


def key_meta(key: RootKey) -> RootKeyMeta:
    """A root key without its secrets."""
    return RootKeyMeta(
        key_id=key.key_id,
        algorithm=key.algorithm,
        state=key.state,
        create_time=key.create_time,
        create_index=key.create_index,
        modify_index=key.modify_index,
        publish_time=key.publish_time,
    )


def _publish_time(text: str) -> int:
    if not text:
        return 0
    if not (text.isascii() and text.isdecimal() and len(text) < 20):
        raise InvalidRequestError(
            f"publish_time must be a Unix timestamp in nanoseconds, not {text!r}", status=400
        )
    return int(text)
