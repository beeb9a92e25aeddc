"""Tell whether any nftables rule has changed, without starting `nft`."""

import socket
import struct
from collections.abc import Callable

# From linux/netfilter/nfnetlink.h and nf_tables.h.
NETLINK_NETFILTER = 12
_NEW_GENERATION, _GET_GENERATION = 10 << 8 | 15, 10 << 8 | 16
_GENERATION_ID = 1
_REQUEST = struct.pack("=IHH12x", 20, _GET_GENERATION, 1)
_RESPONSE = struct.Struct("=4xH16xHI")
"""The message's type, and the type and value of its first attribute."""


class RulesetCheck:
    """Repeats a check that has passed only after the next nftables transaction, whoever commits it."""

    def __init__(self, check: Callable[[], bool]) -> None:
        self._check = check
        self._passed_at: int | None = None

    def passes(self) -> bool:
        """Blocks, and raises what the check raises."""
        generation = _generation()
        if generation is not None and generation == self._passed_at:
            return True
        has_passed = self._check()
        self._passed_at = generation if has_passed else None
        return has_passed


def _generation() -> int | None:
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as sock:
            sock.send(_REQUEST)
            kind, attribute, value = _RESPONSE.unpack_from(sock.recv(256, socket.MSG_DONTWAIT))
    except OSError, struct.error:
        return None
    return value if (kind, attribute) == (_NEW_GENERATION, _GENERATION_ID) else None
