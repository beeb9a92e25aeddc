"""Auth methods and binding rules, as stored in the state.

These rows include secrets. The endpoints in server/organizations/login/ build the API representation.
"""

import msgspec

from nomadpy.models.base import Duration, Time, Wire

JWT = "JWT"
OIDC = "OIDC"
GLOBAL = "global"
"""The locality of tokens that are valid in every region."""
REDACTED = "redacted"
"""The API's placeholder for a redacted secret."""


class AssertionKey(Wire, frozen=True, kw_only=True):
    """OIDCClientAssertionKey: the private key that signs client assertions.

    `key_id_header` tells the provider how to find the public key: kid, or the certificate thumbprint x5t or x5t#S256.
    """

    pem_key: str = ""
    pem_key_file: str = ""
    key_id_header: str = msgspec.field(default="", name="KeyIDHeader")
    key_id: str = msgspec.field(default="", name="KeyID")
    pem_cert: str = ""
    pem_cert_file: str = ""

    def __repr__(self) -> str:
        """Omit the key from logs."""
        return f"AssertionKey(key_id={self.key_id!r})"


class ClientAssertion(Wire, frozen=True, kw_only=True):
    """OIDCClientAssertion: a signed JWT that authenticates the client instead of a client secret."""

    audience: list[str] | None = None
    key_source: str = ""
    key_algorithm: str = ""
    private_key: AssertionKey | None = None
    extra_headers: dict[str, str] | None = None


class AuthMethodConfig(Wire, frozen=True, kw_only=True):
    """ACLAuthMethodConfig. Keys come from one of the first three fields. `claim_mappings` maps claims to names under `value`."""

    jwt_validation_pub_keys: list[str] | None = None
    jwks_url: str = msgspec.field(default="", name="JWKSURL")
    oidc_discovery_url: str = msgspec.field(default="", name="OIDCDiscoveryURL")
    oidc_client_id: str = msgspec.field(default="", name="OIDCClientID")
    oidc_client_secret: str = msgspec.field(default="", name="OIDCClientSecret")
    oidc_client_assertion: ClientAssertion | None = msgspec.field(
        default=None, name="OIDCClientAssertion"
    )
    oidc_enable_pkce: bool = msgspec.field(default=False, name="OIDCEnablePKCE")
    oidc_disable_user_info: bool = msgspec.field(default=False, name="OIDCDisableUserInfo")
    oidc_scopes: list[str] | None = msgspec.field(default=None, name="OIDCScopes")
    bound_audiences: list[str] | None = None
    bound_issuer: list[str] | None = None
    allowed_redirect_uris: list[str] | None = msgspec.field(
        default=None, name="AllowedRedirectURIs"
    )
    discovery_ca_pem: list[str] | None = None
    jwks_ca_cert: str = msgspec.field(default="", name="JWKSCACert")
    signing_algs: list[str] | None = None
    expiration_leeway: Duration = 0
    not_before_leeway: Duration = 0
    clock_skew_leeway: Duration = 0
    claim_mappings: dict[str, str] | None = None
    list_claim_mappings: dict[str, str] | None = None
    verbose_logging: bool = False

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return f"AuthMethodConfig(oidc_client_id={self.oidc_client_id!r})"


class AuthMethod(Wire, frozen=True, kw_only=True):
    """ACLAuthMethod: a trusted identity provider. `type` is JWT or OIDC, and `token_locality` is local or global."""

    name: str = ""
    type: str = ""
    token_locality: str = ""
    token_name_format: str = ""
    max_token_ttl: Duration = 0
    default: bool = False
    config: AuthMethodConfig | None = None
    hash: str = ""
    create_time: Time = ""
    modify_time: Time = ""
    create_index: int = 0
    modify_index: int = 0


class AuthMethodStub(Wire, frozen=True, kw_only=True):
    """An entry in /v1/acl/auth-methods, which anyone can read."""

    name: str
    type: str
    default: bool
    hash: str
    create_index: int
    modify_index: int


class BindingRule(Wire, frozen=True, kw_only=True):
    """ACLBindingRule: grants access to the logins through `auth_method` that match `selector`.

    `bind_type` is role, policy or management. `bind_name` can contain ${value.NAME}.
    """

    id: str = ""
    description: str = ""
    auth_method: str = ""
    selector: str = ""
    bind_type: str = ""
    bind_name: str = ""
    hash: str = ""
    create_time: Time = ""
    modify_time: Time = ""
    create_index: int = 0
    modify_index: int = 0


class BindingRuleStub(Wire, frozen=True, kw_only=True):
    """A row of /v1/acl/binding-rules."""

    id: str
    description: str
    auth_method: str
    hash: str
    create_index: int
    modify_index: int


def sanitized(method: AuthMethod) -> AuthMethod:
    """Return the auth method with its secrets redacted."""
    config = method.config
    if config is None:
        return method
    secret = REDACTED if config.oidc_client_secret else ""
    assertion = config.oidc_client_assertion
    if assertion is not None and assertion.private_key is not None:
        key = assertion.private_key
        redacted_key = msgspec.structs.replace(key, pem_key=REDACTED if key.pem_key else "")
        assertion = msgspec.structs.replace(assertion, private_key=redacted_key)
    config = msgspec.structs.replace(
        config, oidc_client_secret=secret, oidc_client_assertion=assertion
    )
    return msgspec.structs.replace(method, config=config)
