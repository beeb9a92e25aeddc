"""Validate auth methods and binding rules. Pure."""

import re

import msgspec

from nomadpy.config.urls import is_web_url
from nomadpy.hcl.durations import format_duration
from nomadpy.models.access.auth_method import (
    JWT,
    OIDC,
    REDACTED,
    AuthMethod,
    AuthMethodConfig,
    BindingRule,
    ClientAssertion,
)
from nomadpy.server.organizations.login.binding import DEFAULT_NAME_FORMAT, selector_error
from nomadpy.server.organizations.login.keys import is_private_pem, read_pem

ALGORITHMS = "RS256 RS384 RS512 ES256 ES384 ES512 PS256 PS384 PS512 EdDSA".split()
"""Asymmetric algorithms only. With `none` or the HS family, anyone who knows the public key could
sign.
"""
KEY_SOURCES = ("nomad", "private_key", "client_secret")
_HMAC = ["HS256", "HS384", "HS512"]
_ASSERTION_ALGORITHMS = {"nomad": ["RS256"], "client_secret": _HMAC, "private_key": ALGORITHMS}
KEY_ID_HEADERS = ("", "kid", "x5t", "x5t#S256")
MAX_TEXT = 256
MAX_ITEMS = 100
"""The maximum size of each list and map in a configuration."""
MAX_ITEM = 16_384
"""The maximum length of each string. A PEM certificate chain is the longest."""

_NAME = re.compile(r"[a-zA-Z0-9-]{1,128}")


def method_errors(method: AuthMethod, least_ns: int, most_ns: int) -> list[str]:
    """Return an auth method's validation errors. `least_ns` and `most_ns` bound its token TTL."""
    problems = []
    if not _NAME.fullmatch(method.name):
        problems.append(f"invalid name '{method.name[:MAX_TEXT]}'")
    if method.token_locality not in ("local", "global"):
        problems.append(f"invalid token locality '{method.token_locality[:MAX_TEXT]}'")
    if method.type not in (OIDC, JWT):
        problems.append(f"invalid token type '{method.type[:MAX_TEXT]}'")
    if not least_ns <= method.max_token_ttl <= most_ns:
        problems.append(
            f"invalid MaxTokenTTL value '{format_duration(method.max_token_ttl)}' (should be between "
            f"{format_duration(least_ns)} and {format_duration(most_ns)})"
        )
    if len(method.token_name_format) > MAX_TEXT:
        problems.append(f"TokenNameFormat longer than {MAX_TEXT}")
    if method.config is None:
        return [*problems, "missing auth method Config"]
    problems += _config_errors(method.config)
    if method.type == OIDC:
        problems += _oidc_errors(method.config)
    elif method.type == JWT:
        sources = (
            method.config.jwt_validation_pub_keys,
            method.config.jwks_url,
            method.config.oidc_discovery_url,
        )
        if sum(map(bool, sources)) != 1:
            problems.append(
                "a JWT auth method requires one of JWTValidationPubKeys, JWKSURL or "
                "OIDCDiscoveryURL"
            )
    return problems


def rule_errors(rule: BindingRule) -> list[str]:
    """Return a binding rule's validation errors."""
    problems = [] if rule.auth_method else ["auth method is missing"]
    if len(rule.description) > MAX_TEXT:
        problems.append(f"description longer than {MAX_TEXT}")
    if not rule.bind_type:
        problems.append("bind type is missing")
    elif rule.bind_type in ("role", "policy"):
        if not rule.bind_name:
            problems.append("bind name is missing")
        elif len(rule.bind_name) > MAX_TEXT:
            problems.append(f"bind name longer than {MAX_TEXT}")
    elif rule.bind_type == "management":
        if rule.bind_name:
            problems.append("bind name should be empty")
    else:
        problems.append(f'unsupported bind type: "{rule.bind_type[:MAX_TEXT]}"')
    selector = selector_error(rule.selector)
    return [*problems, selector] if selector else problems


def merged_method(method: AuthMethod, before: AuthMethod | None) -> AuthMethod:
    """Fill in omitted fields and redacted secrets from the stored auth method."""
    if before is None:
        return method
    config = method.config
    if config is not None and before.config is not None:
        config = _with_secrets(config, before.config)
    return msgspec.structs.replace(
        method,
        type=method.type or before.type,
        token_locality=method.token_locality or before.token_locality,
        max_token_ttl=method.max_token_ttl or before.max_token_ttl,
        config=config or before.config,
    )


def with_defaults(method: AuthMethod) -> AuthMethod:
    """Fill in the token name format, and the audience and algorithm of a client assertion."""
    config = method.config
    if config is not None and (assertion := config.oidc_client_assertion) is not None:
        algorithm = "HS256" if assertion.key_source == "client_secret" else "RS256"
        assertion = msgspec.structs.replace(
            assertion,
            audience=assertion.audience or [config.oidc_discovery_url],
            key_algorithm=assertion.key_algorithm or algorithm,
        )
        config = msgspec.structs.replace(config, oidc_client_assertion=assertion)
    name_format = method.token_name_format or DEFAULT_NAME_FORMAT
    return msgspec.structs.replace(method, token_name_format=name_format, config=config)


def _with_secrets(config: AuthMethodConfig, before: AuthMethodConfig) -> AuthMethodConfig:
    if config.oidc_client_secret == REDACTED:
        config = msgspec.structs.replace(config, oidc_client_secret=before.oidc_client_secret)
    assertion, stored = config.oidc_client_assertion, before.oidc_client_assertion
    if (
        assertion is not None
        and assertion.private_key is not None
        and assertion.private_key.pem_key == REDACTED
        and stored is not None
        and stored.private_key is not None
    ):
        key = msgspec.structs.replace(assertion.private_key, pem_key=stored.private_key.pem_key)
        assertion = msgspec.structs.replace(assertion, private_key=key)
        config = msgspec.structs.replace(config, oidc_client_assertion=assertion)
    return config


def _config_errors(config: AuthMethodConfig) -> list[str]:
    problems = [
        f'unsupported signing algorithm "{name[:MAX_TEXT]}": use {", ".join(ALGORITHMS)}'
        for name in config.signing_algs or []
        if name not in ALGORITHMS
    ]
    for number, pem in enumerate(config.jwt_validation_pub_keys or []):
        try:
            read_pem(pem)
        except ValueError as cause:
            problems.append(
                f"JWTValidationPubKeys[{number}] is not a valid PEM public key: {cause}"
            )
    urls = {"JWKSURL": config.jwks_url, "OIDCDiscoveryURL": config.oidc_discovery_url}
    for name, url in urls.items():
        if url and not is_web_url(url):
            problems.append(f"{name} must start with https:// or http:// and include a host")
    for field, value in msgspec.to_builtins(config).items():
        if isinstance(value, (list, dict)) and len(value) > MAX_ITEMS:
            problems.append(f"{field} has more than {MAX_ITEMS} items")
        if any(len(text) > MAX_ITEM for text in _texts(value)):
            problems.append(f"{field} has a value longer than {MAX_ITEM} characters")
    return problems


def _oidc_errors(config: AuthMethodConfig) -> list[str]:
    problems = []
    if not config.oidc_discovery_url:
        problems.append("missing OIDCDiscoveryURL")
    if not config.oidc_client_id:
        problems.append("missing OIDCClientID")
    if config.oidc_client_assertion is not None:
        problems += _assertion_errors(config.oidc_client_assertion, config)
    return problems


def _assertion_errors(assertion: ClientAssertion, config: AuthMethodConfig) -> list[str]:
    if assertion.key_source not in KEY_SOURCES:
        return [f"OIDCClientAssertion: KeySource must be one of {', '.join(KEY_SOURCES)}"]
    algorithms = _ASSERTION_ALGORITHMS[assertion.key_source]
    if assertion.key_algorithm and assertion.key_algorithm not in algorithms:
        return [
            f"OIDCClientAssertion: KeyAlgorithm must be one of {', '.join(algorithms)} for KeySource {assertion.key_source}"
        ]
    if assertion.key_source == "client_secret" and not config.oidc_client_secret:
        return ["OIDCClientAssertion: KeySource client_secret requires OIDCClientSecret"]
    if assertion.key_source != "private_key":
        return []
    key = assertion.private_key
    if key is None or not (key.pem_key or key.pem_key_file):
        return ["OIDCClientAssertion: missing PemKey or PemKeyFile"]
    problems = []
    if key.pem_key and key.pem_key_file:
        problems.append("OIDCClientAssertion: require only one of PemKey or PemKeyFile")
    if key.pem_key and not is_private_pem(key.pem_key):
        problems.append("OIDCClientAssertion: PemKey is not an unencrypted PEM private key")
    names = [key.key_id, key.pem_cert, key.pem_cert_file]
    if not any(names):
        problems.append("OIDCClientAssertion: missing PemCert, PemCertFile, or KeyID")
    elif sum(map(bool, names)) > 1:
        problems.append("OIDCClientAssertion: require only one of PemCert, PemCertFile, or KeyID")
    for name, path in (("PemKeyFile", key.pem_key_file), ("PemCertFile", key.pem_cert_file)):
        if path and not path.startswith("/"):
            problems.append(f"OIDCClientAssertion: invalid {name}: it must be an absolute path")
    if key.key_id_header not in KEY_ID_HEADERS:
        problems.append("OIDCClientAssertion: invalid KeyIDHeader")
    return problems


def _texts(value: object) -> list[str]:
    if isinstance(value, str):
        return [value]
    if isinstance(value, dict):
        return [text for pair in value.items() for item in pair for text in _texts(item)]
    return [text for item in value for text in _texts(item)] if isinstance(value, list) else []
