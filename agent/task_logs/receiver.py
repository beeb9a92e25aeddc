"""The interface between the log shipper and the protocols that it speaks."""

import ssl
from typing import NamedTuple, Protocol

from nomadpy.agent.task_logs.cursor import Piece
from nomadpy.agent.task_logs.sources import Stream
from nomadpy.config.task_logs import ReceiverTls
from nomadpy.pki.pem import client_context, load_certificate

TIMEOUT_S = 30.0

Batch = list[tuple[Stream, list[Piece]]]


class NodeLabels(NamedTuple):
    """The node that ships the logs."""

    id: str
    name: str
    datacenter: str
    region: str


class Rejected(NamedTuple):
    """The lines of a batch that the receiver will never accept, and why."""

    lines: int = 0
    reason: str = ""


class UnavailableError(Exception):
    """The batch must be sent again. retry_after_s: the delay that the receiver requested, or 0."""

    def __init__(self, reason: str, retry_after_s: float = 0.0) -> None:
        super().__init__(reason)
        self.retry_after_s = retry_after_s


class Receiver(Protocol):
    """A connection to a log collector."""

    name: str

    def encode(self, batch: Batch, node: NodeLabels) -> list[bytes]:
        """Return the messages for a batch. Runs in a thread."""
        ...

    async def send(self, messages: list[bytes], lines: int) -> Rejected:
        """Deliver an encoded batch of `lines` lines. Raises UnavailableError."""
        ...

    async def close(self) -> None:
        """Close any connection."""
        ...


def tls_context(files: ReceiverTls) -> ssl.SSLContext:
    """Load a receiver's TLS files. Blocks, and raises OSError."""
    context = client_context(files.ca_file)
    if files.cert_file:
        load_certificate(context, files.cert_file, files.key_file, may_prompt=False)
    return context
