"""How servers sign workload identities: the issuer, and the default identities for Vault and Consul."""

from urllib.parse import urlsplit

import msgspec

from nomadpy.config.integrations.free_blocks import decode_block, setting_origin
from nomadpy.config.model import Config
from nomadpy.models.base import Duration


class DefaultIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """A `default_identity`, `service_identity` or `task_identity` block. The values of `extra_claims` are interpolated."""

    aud: list[str] = []
    ttl: Duration = 0
    env: bool = False
    file: bool = False
    filepath: str = ""
    extra_claims: dict[str, str] = {}


class IdentitySettings(msgspec.Struct, frozen=True, kw_only=True):
    """`issuer` is "" when OIDC discovery is off. `vault` is keyed by cluster name."""

    issuer: str = ""
    vault: dict[str, DefaultIdentity] = {}
    consul_task: DefaultIdentity | None = None
    consul_service: DefaultIdentity | None = None


def identity_settings(config: Config) -> IdentitySettings:
    """Return the valid settings."""
    return _read(config)[0]


def identity_errors(config: Config) -> list[str]:
    """Return one line for each invalid setting. Only servers read them."""
    return _read(config)[1] if config.server.enabled else []


def identity_warnings(config: Config) -> list[str]:
    """Return one line for each setting that verifiers are likely to reject."""
    if config.server.enabled and config.server.oidc_issuer.lower().startswith("http:"):
        origin = config.origin("server.oidc_issuer")
        return [f"{origin}server.oidc_issuer does not use https, which most OIDC consumers require"]
    return []


def _read(config: Config) -> tuple[IdentitySettings, list[str]]:
    issuer, errors = _issuer(config)

    def default(block: str, cluster: str, name: str) -> DefaultIdentity | None:
        raw = getattr(config, block).get(cluster, {}).get(name)
        if raw is None:
            return None
        identity, problems = decode_block(DefaultIdentity, raw, f"{block}.{name}")
        # Without an audience of its own, the token would also be valid for this cluster's API.
        if not problems and not identity.aud:
            problems = [f'{block}.{name} requires aud, such as ["{block}.io"]']
        origin = setting_origin(config, block, cluster, name)
        errors.extend(origin + problem for problem in problems)
        return None if problems else identity

    vault = {
        str(block.get("name") or label): identity
        for label, block in config.vault.items()
        if (identity := default("vault", label, "default_identity"))
    }
    settings = IdentitySettings(
        issuer=issuer,
        vault=vault,
        consul_task=default("consul", "default", "task_identity"),
        consul_service=default("consul", "default", "service_identity"),
    )
    return settings, errors


def _issuer(config: Config) -> tuple[str, list[str]]:
    issuer = config.server.oidc_issuer
    if not issuer:
        return "", []
    setting = f"{config.origin('server.oidc_issuer')}server.oidc_issuer"
    try:
        url = urlsplit(issuer)
    except ValueError:
        url = urlsplit("")
    if url.scheme not in ("http", "https") or not url.hostname or url.query or url.fragment:
        return "", [
            f'{setting} must be a URL without a query or fragment, such as "https://nomad.example.org"'
        ]
    return issuer, []
