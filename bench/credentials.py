"""The certificates and ACL token of a benchmark cluster, in the same form for every product."""

import contextlib
import ssl
import tempfile
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from nomadpy.pki.issuing import write_ca, write_certificate

_SERVER_CONFIG = """
tls {{
  http                   = true
  rpc                    = true
  verify_server_hostname = true
  verify_https_client    = false
  ca_file                = "{ca}"
  cert_file              = "{cert}"
  key_file               = "{key}"
}}
acl {{
  enabled = true
}}
"""


@dataclass(frozen=True)
class Credentials:
    directory: Path
    token: str

    def files(self, role: str) -> dict[str, Path]:
        """Return the `ca`, `cert` and `key` of a server or client."""
        return {
            "ca": self.directory / "nomad-agent-ca.pem",
            "cert": self.directory / f"global-{role}-nomad.pem",
            "key": self.directory / f"global-{role}-nomad-key.pem",
        }

    def server_config(self) -> str:
        """Return what `cluster init` enables: mutual TLS for RPC, and HTTPS with tokens for the API."""
        return _SERVER_CONFIG.format(**self.files("server"))

    def https_context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.files("server")["ca"])


@contextlib.contextmanager
def temporary_credentials() -> Iterator[Credentials]:
    with tempfile.TemporaryDirectory(prefix="nomadpy-bench-") as name:
        ca, ca_key = write_ca(Path(name), now_ns=time.time_ns())
        for role in ("server", "client"):
            write_certificate(Path(name), ca, ca_key, role, now_ns=time.time_ns())
        yield Credentials(Path(name), str(uuid.uuid4()))
