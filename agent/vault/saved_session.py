"""Keep a task's Vault token and leases across agent restarts, without writing them to disk.

They are encrypted into a file in the task's `secrets/` directory, which is in memory. Only the key is in the hook's state.
"""

import asyncio

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from nomadpy.agent.alloc_dir.task_dir import DirectoryError, TaskDirectories
from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.vault.leases import Term
from nomadpy.jobspec.template.inputs import Input
from nomadpy.runtime.entropy import Entropy

FILE = "secrets/.agent-vault"
KEY_BYTES = 32
_NONCE_BYTES = 12


class Secret(msgspec.Struct, frozen=True, kw_only=True):
    """A response from Vault, and its schedule. text: its JSON, or None if the secret does not exist.

    is_issued: Vault created it for this task, so another request would return a different one. lease_id, token: what
    to renew, if the response has a lease or is a token.
    """

    text: str | None
    term: Term
    is_issued: bool = False
    lease_id: str = ""
    token: str = ""

    def __repr__(self) -> str:
        """Omit the response."""
        return f"Secret({self.term!r})"


class SavedSession(msgspec.Struct, frozen=True, kw_only=True):
    """is_token_news: the token was replaced, and the task has not been notified."""

    token: str = ""
    term: Term = Term()
    may_expire: bool = False
    is_token_news: bool = False
    secrets: list[tuple[Input, Secret]] = []

    def __repr__(self) -> str:
        """Omit the token and the secrets."""
        return f"SavedSession({len(self.secrets)} secrets)"


class SessionFile:
    """The encrypted file of one task."""

    def __init__(
        self, subject: HookedTask, directories: TaskDirectories, entropy: Entropy, key: bytes
    ) -> None:
        self.key = key
        self._place = (subject.alloc.id, subject.task.name, FILE)
        self._directories = directories
        self._entropy = entropy
        self._writing = asyncio.Lock()

    async def load(self) -> SavedSession | None:
        """Return None if the file is missing or was changed."""
        try:
            data = await self._directories.read(*self._place) or b""
            nonce, sealed = data[:_NONCE_BYTES], data[_NONCE_BYTES:]
            plaintext = ChaCha20Poly1305(self.key).decrypt(nonce, sealed, None)
            return msgspec.msgpack.decode(plaintext, type=SavedSession)
        except InvalidTag, ValueError, OSError, DirectoryError:
            return None

    async def save(self, session: SavedSession) -> None:
        """Raises DirectoryError."""
        nonce = self._entropy.token_bytes(_NONCE_BYTES)
        sealed = ChaCha20Poly1305(self.key).encrypt(nonce, msgspec.msgpack.encode(session), None)
        async with self._writing:
            await self._directories.write(*self._place, nonce + sealed, mode=0o444, user="")
