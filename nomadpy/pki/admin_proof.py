"""How root on a server proves that to its agent: with a single-use file in the server's data directory.

Whoever can write there can already replace the Raft log. The file's name is the digest of a secret, so listing the directory
reveals nothing.
"""

import hashlib
from pathlib import Path


def proof_path(server_data_dir: str, secret: str) -> Path:
    """Return the file whose existence makes `secret` valid."""
    digest = hashlib.sha256(secret.encode("utf-8", "replace")).hexdigest()
    return Path(server_data_dir, f"admin-proof-{digest}")
