"""Parse a peer's role and region from its certificate name.

`server.global.nomad` is a server in region global. Pure, so the simulator can use it without
TLS.
"""

import re
from collections.abc import Collection

import msgspec

from nomadpy.runtime.errors import ConfigError, PermissionDeniedError

ROLES = ("server", "client", "cli")
DOMAIN = "nomad"
FEDERATED = "federated server"
"""The local role of a server from a federated region. No certificate can claim it."""
POOL_URI = "urn:nomadpy:node-pool:"
"""The prefix of the alternative name that confines a client to a node pool."""

# An X.509 common name has at most 64 characters: role, region and domain with their dots must fit.
_REGION = re.compile(r"[A-Za-z0-9]([A-Za-z0-9_-]{0,49}[A-Za-z0-9])?")
_COMMON_NAME = re.compile(rf"({'|'.join(ROLES)})\.({_REGION.pattern})\.{DOMAIN}")


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """The identity that a peer's certificate proves. Without TLS (loopback only), `role` is
    self-reported.

    `role` is server, client or cli. `name` is the common name, such as server.global.nomad.
    `fingerprint` is the certificate's SHA-256 in hex. See pki/certificate_ids.py for `key`,
    `serial` and `not_after_ns`. The last four are empty without TLS. A client that joined
    with a pool token can register only in its `node_pool`.
    """

    role: str
    region: str
    name: str = ""
    fingerprint: str = ""
    key: str = ""
    serial: str = ""
    not_after_ns: int = 0
    node_pool: str = ""


def common_name(role: str, region: str) -> str:
    """Return `<role>.<region>.nomad`. Raises ConfigError for an unknown role or an unusable region."""
    if role not in ROLES:
        raise ConfigError(f"unknown certificate role {role!r}; use one of {', '.join(ROLES)}")
    if _REGION.fullmatch(region) is None:
        raise ConfigError(
            f"region {region!r} cannot be used in a certificate; use at most 51 letters, digits, "
            "'-' and '_'"
        )
    return f"{role}.{region}.{DOMAIN}"


def parse_common_name(name: str, *, fingerprint: str = "") -> Identity:
    """Parse a name into an identity. Raises PermissionDeniedError unless it is
    `<role>.<region>.nomad`.
    """
    match = _COMMON_NAME.fullmatch(name)
    if match is None:
        raise PermissionDeniedError(
            f"certificate name {name[:80]!r} must be <role>.<region>.{DOMAIN}, where the role is "
            f"one of {', '.join(ROLES)}"
        )
    return Identity(role=match[1], region=match[2], name=name, fingerprint=fingerprint)


def admitted(peer: Identity, region: str, federated: Collection[str]) -> Identity:
    """Return a peer's effective identity in `region`. Raises PermissionDeniedError if it may not connect.

    A server from a federated region loses the role "server", so every check for that role rejects it, including Raft's.
    """
    if peer.region == region:
        return peer
    if peer.role == "server" and peer.region in federated:
        return msgspec.structs.replace(peer, role=FEDERATED)
    raise PermissionDeniedError(f"the peer {peer.name} is not in region {region}")
