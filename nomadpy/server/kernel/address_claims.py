"""Decide which server owns an address, based on which one responds when it is dialed.

The address in an incoming hello is unverified: a copied `advertise.rpc` setting points to
another server. An address therefore stays with its known owner until a dial reaches a different
server.
"""

import msgspec

from nomadpy.models.calls import ServerHello
from nomadpy.runtime import logs

log = logs.get(__name__)


class _Claim(msgspec.Struct):
    """A server's claim to an address that another server owns. `refusal` is "" until a dial
    confirms the other owner.
    """

    rpc: str
    refusal: str = ""


class AddressClaims:
    """Tracks dial results and the claims that conflict with them."""

    def __init__(self) -> None:
        self._owners: dict[str, str] = {}
        self._claims: dict[str, _Claim] = {}

    def found_at(self, address: str) -> str:
        """Return the ID of the server that last responded at an address, or ""."""
        return self._owners.get(address, "")

    def contest(self, hello: ServerHello, *, holder: str = "") -> str:
        """Record a claim to another server's address. Return why it is rejected, or "" while
        undecided.

        `holder` is the name of the confirmed owner, or "" until a dial finds one.
        """
        claim = self._claims.get(hello.id)
        if claim is None or claim.rpc != hello.rpc:
            claim = self._claims[hello.id] = _Claim(hello.rpc)
        if holder:
            _reject(hello.id, claim, holder)
        return claim.refusal

    def answered(self, hello: ServerHello) -> None:
        """Record that a server responded at its advertised address, and reject other claims to it."""
        self._owners[hello.rpc] = hello.id
        self._claims.pop(hello.id, None)
        for claimant, claim in self._claims.items():
            if claim.rpc == hello.rpc:
                _reject(claimant, claim, hello.name)


def _reject(claimant: str, claim: _Claim, holder: str) -> None:
    if claim.refusal:
        return
    claim.refusal = (
        f"{holder} is already using {claim.rpc}, which this server advertises; set advertise.rpc "
        "to a unique address and restart this server"
    )
    log.error("a server is advertising another server's address", id=claimant, reason=claim.refusal)
