"""`server { acme { ... } }`: the CA that issues ingress certificates."""

from collections.abc import Iterator

import msgspec

from nomadpy.models.base import Duration

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"


class AcmeBlock(msgspec.Struct, frozen=True, kw_only=True):
    """An ACME account. This is a nomadpy extension.

    `ca_file` verifies the ACME server. `dns_hook` is a command that publishes DNS-01 records, which wildcards need; `challenge` set
    to dns-01 uses it for every name. `eab_key_id` and `eab_hmac_key` bind the account to an external one.
    """

    directory: str = LETS_ENCRYPT
    accept_terms: bool = False
    email: str = ""
    ca_file: str = ""
    challenge: str = "http-01"
    dns_hook: list[str] = []
    dns_hook_timeout: Duration = 5 * 60 * 1_000_000_000
    eab_key_id: str = ""
    eab_hmac_key: str = ""

    def __repr__(self) -> str:
        """Omit the HMAC key and the hook's arguments."""
        return f"AcmeBlock({self.directory!r})"


def acme_errors(block: AcmeBlock) -> Iterator[tuple[str, str]]:
    """Yield each error with its setting's name."""
    if not block.accept_terms:
        yield "accept_terms", "must be true, to accept the CA's terms of service"
    if not block.directory.startswith("https://"):
        yield "directory", "must be an https:// URL"
    if block.challenge not in ("http-01", "dns-01"):
        yield "challenge", 'must be "http-01" or "dns-01"'
    if block.challenge == "dns-01" and not block.dns_hook:
        yield "dns_hook", 'is required with challenge = "dns-01"'
    if block.dns_hook and not block.dns_hook[0].startswith("/"):
        yield "dns_hook", "must start with the absolute path of a program"
    if block.dns_hook_timeout <= 0:
        yield "dns_hook_timeout", "must be greater than zero"
    if bool(block.eab_key_id) != bool(block.eab_hmac_key):
        yield "eab_key_id", "and eab_hmac_key must be set together"
