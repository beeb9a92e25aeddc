"""ACL.Identify: resolve a user's token to its permissions on behalf of a client."""

from nomadpy.models.calls import AccessReply, AccessRequest
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import access
from nomadpy.server.access.identity.authenticate import Authenticator
from nomadpy.server.kernel.endpoint_base import Services


class Access:
    """The RPC handler."""

    def __init__(self, services: Services, authenticator: Authenticator) -> None:
        self._authenticator = authenticator
        services.router.register(access.IDENTIFY, self.identify)

    async def identify(self, _: CallContext, request: AccessRequest) -> AccessReply:
        """Resolve a token against the latest state, so that one revoked before the call has no
        permissions.
        """
        authenticator = self._authenticator
        if not authenticator.required and not request.without_acls:
            return AccessReply(found=True, open=True)
        identified = await authenticator.identify(request.token, newest=True, live=True)
        principal = identified.principal
        if principal is None or principal.kind == "open":
            return AccessReply(expired=identified.expired)
        management = principal.rights.management
        return AccessReply(
            found=True,
            kind=principal.kind,
            accessor_id=principal.accessor_id,
            name=principal.name,
            management=management,
            rules=[] if management else authenticator.rules(principal),
            expires_ns=principal.expires_ns,
        )
