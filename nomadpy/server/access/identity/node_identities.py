"""Node.SignIdentity and ACL.CreateClientIntroductionToken: sign tokens for registered and new
nodes.
"""

from nomadpy.models import calls
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.node import DEFAULT_POOL
from nomadpy.pki.identity import sign_introduction, sign_node_identity
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import acl, nodes
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services, written

DAY_NS = 86_400_000_000_000


class NodeIdentities:
    """Handlers; both run on the leader."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._keyring = services.keyring
        services.router.register(nodes.SIGN_IDENTITY, self.sign)
        services.router.register(acl.INTRODUCE, self.introduce)

    async def sign(
        self, _: CallContext, request: calls.NodeIdentityRequest
    ) -> calls.NodeIdentityReply:
        """Sign the calling node's identity, with the TTL from its pool."""
        core = self._core
        snapshot = core.snapshot()
        node = known_node(snapshot, request.node_id, request.secret_id)
        pool = snapshot.node_pool(node.node_pool)
        ttl_ns = (0 if pool is None else pool.node_identity_ttl) or DAY_NS
        now_ns = core.clock.now_ns()
        token = sign_node_identity(
            self._key(),
            node,
            region=core.settings.region,
            ttl_ns=ttl_ns,
            now_ns=now_ns,
            token_id=core.entropy.uuid(),
        )
        return calls.NodeIdentityReply(jwt=token, expires_ns=now_ns + ttl_ns)

    async def introduce(self, _: CallContext, request: calls.NodeIntroduction) -> Answer:
        """A token with which a new node may register."""
        core = self._core
        settings = core.settings
        pool = request.node_pool or DEFAULT_POOL
        if core.snapshot().node_pool(pool) is None:
            raise InvalidRequestError(f'node pool "{pool}" does not exist')
        longest_ns = round(settings.introduction_max_ttl_s * SECOND)
        if request.ttl < 0 or request.ttl > longest_ns:
            raise InvalidRequestError(
                f"the TTL must be between 0 and {settings.introduction_max_ttl_s:g} seconds "
                "(server.client_introduction.max_identity_ttl)"
            )
        token = sign_introduction(
            self._key(),
            region=settings.region,
            node_name=request.node_name,
            node_pool=pool,
            ttl_ns=request.ttl or round(settings.introduction_ttl_s * SECOND),
            now_ns=core.clock.now_ns(),
            token_id=core.entropy.uuid(),
        )
        return written({"JWT": token})

    def _key(self) -> RootKey:
        key = self._core.snapshot().active_root_key()
        if key is None:
            raise DefiniteError("the cluster has no root key yet; try again")
        return self._keyring.open(key)
