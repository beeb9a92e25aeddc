"""Decide which server an address belongs to: the one that answers when the address is dialed.

An incoming hello names an address that has not been checked: a copied `advertise.rpc` names the address of another
server. So an address stays with the server that is known there until a dial finds a different one.
"""

from __future__ import annotations

import msgspec

from nomadpy import logs
from nomadpy.models.calls import ServerHello

log = logs.get(__name__)


class _Claim(msgspec.Struct):
    """What a server says of its address while another one is known there. refusal: "" until a dial has found the other."""

    rpc: str
    refusal: str = ""


class AddressClaims:
    """What dials have found, and the claims that contradict it."""

    def __init__(self) -> None:
        self._found: dict[str, str] = {}
        self._claims: dict[str, _Claim] = {}

    def found_at(self, address: str) -> str:
        """The id of the server that answered last at an address, "" when none has yet."""
        return self._found.get(address, "")

    def contest(self, hello: ServerHello, *, holder: str = "") -> str:
        """Note a claim to an address where another server is known. Return why it is refused, "" while that is open.

        holder: the name of the server that is certainly there, "" until a dial has found one.
        """
        claim = self._claims.get(hello.id)
        if claim is None or claim.rpc != hello.rpc:
            claim = self._claims[hello.id] = _Claim(hello.rpc)
        if holder:
            _refuse(hello.id, claim, holder)
        return claim.refusal

    def answered(self, hello: ServerHello) -> None:
        """A server was found at the address that it names: claims of others to it are refused from now on."""
        self._found[hello.rpc] = hello.id
        self._claims.pop(hello.id, None)
        for claimant, claim in self._claims.items():
            if claim.rpc == hello.rpc:
                _refuse(claimant, claim, hello.name)


def _refuse(claimant: str, claim: _Claim, holder: str) -> None:
    if claim.refusal:
        return
    claim.refusal = (
        f"{holder} is already using {claim.rpc}, which this server advertises; set advertise.rpc "
        "to a unique address and restart this server"
    )
    log.error("a server is advertising another server's address", id=claimant, reason=claim.refusal)
