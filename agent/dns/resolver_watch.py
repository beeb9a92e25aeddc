"""Tell an outage of the upstream DNS servers from a domain that is slow to resolve."""

import asyncio

from nomadpy.agent.dns.forward import Forwarder

RETRY_S = 2.0
_ROOT_QUERY = bytes.fromhex("0001 0000 0001 0000 0000 0000 00 0002 0001")
"""Asks for the root's NS records without recursion, so a server responds immediately, if only with an error."""


class ResolverWatch:
    """Sends queries of its own only after a task's query got no response.

    A resolver that has never responded is not reported, because a host on an isolated network may have none.
    """

    def __init__(self, forwarder: Forwarder) -> None:
        self._forwarder = forwarder
        self._has_responded = False
        self._is_checking = False
        self.is_down = False
        self.outages = 0

    async def observe(self, *, responded: bool) -> None:
        """Take note of a forwarded query. After the first one without a response, this lasts until the outage ends."""
        self._has_responded |= responded
        if responded or self._is_checking or not self._has_responded:
            return
        self._is_checking = True
        try:
            while not await self._forwarder.request(_ROOT_QUERY, stream=False):
                if not self.is_down:
                    self.is_down = True
                    self.outages += 1
                await asyncio.sleep(RETRY_S)
        finally:
            self._is_checking = self.is_down = False
