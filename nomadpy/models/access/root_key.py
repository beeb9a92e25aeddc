"""The root key, which signs workload identities and task certificates and encrypts variables.

Tasks have their own CA, whose key is part of the root key. Using the cluster CA instead would require its key on every server.
As a result, the RPC port never accepts a task certificate.

The root key never appears in an HTTP response or a log, and its repr hides the secrets.
"""

from typing import Literal

import msgspec

KeyState = Literal["active", "inactive", "rekeying", "prepublished", "deprecated"]
"""A rekeying key is inactive, and its variables are being re-encrypted. A prepublished key is already known to verifiers, and
becomes active at its publish_time.
"""


class WrappedSecrets(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A root key's secrets, encrypted with a key-encryption key (pki/keyring.py).

    `kek` is that key if the `provider` stores it in the state, and is otherwise empty. `kek_id` is a digest that identifies it.
    """

    provider: str
    kek_id: str
    nonce: bytes
    data: bytes
    kek: bytes = b""

    def __repr__(self) -> str:
        """Return a representation that is safe to log."""
        return f"WrappedSecrets(provider={self.provider!r}, kek_id={self.kek_id!r})"


class RootKey(msgspec.Struct, frozen=True, kw_only=True):
    """One generation of the cluster's keys. Exactly one is active. Create it with `pki.keys.create_root_key`.

    - algorithm: the variable cipher, as named in Nomad's API.
    - create_time, publish_time, retired_time: Unix nanoseconds. 0 means published immediately, or not yet retired.
    - signing_key_pem: the PKCS#8 RSA key for identities.
    - ca_certificate_pem, ca_key_pem: the CA for task certificates.
    - data_key: the 32-byte key for variables.
    - wrapped: in the state, this holds the three secrets, and their own fields are empty.
    """

    key_id: str
    algorithm: str = "aes256-gcm"
    state: KeyState = "active"
    create_time: int = 0
    create_index: int = 0
    modify_index: int = 0
    publish_time: int = 0
    signing_key_pem: bytes = b""
    ca_certificate_pem: bytes = b""
    ca_key_pem: bytes = b""
    data_key: bytes = b""
    wrapped: WrappedSecrets | None = None
    retired_time: int = 0

    def __repr__(self) -> str:
        """Omit the key material from logs."""
        return (
            f"RootKey(key_id={self.key_id!r}, state={self.state!r}, create_time={self.create_time},"
            f" modify_index={self.modify_index}, secrets hidden)"
        )
