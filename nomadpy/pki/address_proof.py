"""Authenticate a server's announcement of its address to one client, without an ACL token.

A client that cannot reach a server cannot check a token. Only that client and the servers know its node secret.
"""

import hmac


def address_proof(node_secret: str, address: str) -> str:
    """Return the HMAC-SHA256, in hex, that vouches for a server's RPC address."""
    return hmac.new(
        node_secret.encode(), f"server address {address}".encode(), "sha256"
    ).hexdigest()
