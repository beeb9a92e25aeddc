"""The blocks of a directory: their schemas, their order, and what each refers to."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from nomadpy.config.byte_sizes import parse_size
from nomadpy.directory.secrets import Reference, reference, text_or_reference
from nomadpy.hcl.durations import duration_or_none
from nomadpy.local.specs import schemas
from nomadpy.local.specs.spec_file import (
    Field,
    Part,
    Schema,
    Spec,
    number,
    pairs,
    shown_duration,
    text,
    texts,
    truth,
)
from nomadpy.models.envelope import ALL_NAMESPACES, DEFAULT_NAMESPACE


class Key(NamedTuple):
    """Identifies an object. The name of one in a namespace is NAMESPACE/NAME."""

    kind: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind}/{self.name}"

    @classmethod
    def parse(cls, text_: str) -> Key:
        """The inverse of `str`."""
        kind, _, name = text_.partition("/")
        return cls(kind, name)

    @property
    def namespace(self) -> str:
        """Its namespace, or "" if its kind has none."""
        return self.name.partition("/")[0] if KINDS[self.kind].default_namespace else ""

    @property
    def label(self) -> str:
        """Its name without the namespace."""
        return self.name.partition("/")[2] if self.namespace else self.name


class Kind(NamedTuple):
    """One type of block."""

    schema: Schema
    route: str = ""
    """With the object's name or ID appended, this writes and deletes it."""
    default_namespace: str = ""
    """Empty for a kind that is not in a namespace."""
    holds_data: bool = False
    """Whether deleting it would lose data, so that it is never pruned."""


def _duration(value: Any) -> int:
    if isinstance(value, str) and (nanoseconds := duration_or_none(value)) is not None:
        return nanoseconds
    raise ValueError('a duration, such as "1h"')


def _size(value: Any) -> int:
    try:
        return parse_size(str(value))
    except ValueError:
        raise ValueError('a size, such as "10GiB"') from None


def _shown_size(size: int) -> str:
    shift, unit = next(
        (shift, unit)
        for shift, unit in ((30, "GiB"), (20, "MiB"), (0, "B"))
        if size % (1 << shift) == 0
    )
    return f"{size >> shift}{unit}"


def items(value: Any) -> dict[str, str | Reference]:
    """Read a map whose values can be references to secrets."""
    values = pairs(value)
    try:
        return {key: text_or_reference(item) for key, item in values.items()}
    except ValueError:
        raise ValueError(
            'a map in which a reference is a whole value, as in "${secret.NAME}"'
        ) from None


def _links(value: Any) -> list[Spec]:
    return [{"Name": name} for name in texts(value)]


def _link_names(links: list[Spec]) -> list[str]:
    return [link["Name"] for link in links]


def _duration_field(wire: str) -> Field:
    return Field(wire, _duration, shown_duration)


def _unnamed(schema: Schema) -> Schema:
    """In a directory, the name is the block's label."""
    return {name: field for name, field in schema.items() if name != "name"}


_DESCRIPTION: Schema = {"description": Field("Description", text)}
_JOB_ACL = Part(
    "JobACL",
    {
        "namespace": Field("Namespace", text),
        "job_id": Field("JobID", text),
        "group": Field("Group", text),
        "task": Field("Task", text),
    },
)
_CLIENT_ASSERTION = Part(
    "OIDCClientAssertion",
    {
        "audience": Field("Audience", texts),
        "key_source": Field("KeySource", text),
        "key_algorithm": Field("KeyAlgorithm", text),
        "extra_headers": Field("ExtraHeaders", pairs),
        "private_key": Part(
            "PrivateKey",
            {
                "pem_key": Field("PemKey", reference),
                "pem_key_file": Field("PemKeyFile", text),
                "key_id_header": Field("KeyIDHeader", text),
                "key_id": Field("KeyID", text),
                "pem_cert": Field("PemCert", text),
                "pem_cert_file": Field("PemCertFile", text),
            },
        ),
    },
)
_AUTH_METHOD: Schema = {
    "type": Field("Type", text),
    "token_locality": Field("TokenLocality", text),
    "token_name_format": Field("TokenNameFormat", text),
    "max_token_ttl": _duration_field("MaxTokenTTL"),
    "default": Field("Default", truth),
    "config": Part(
        "Config",
        {
            "jwt_validation_pub_keys": Field("JWTValidationPubKeys", texts),
            "jwks_url": Field("JWKSURL", text),
            "jwks_ca_cert": Field("JWKSCACert", text),
            "oidc_discovery_url": Field("OIDCDiscoveryURL", text),
            "oidc_client_id": Field("OIDCClientID", text),
            "oidc_client_secret": Field("OIDCClientSecret", reference),
            "oidc_enable_pkce": Field("OIDCEnablePKCE", truth),
            "oidc_disable_userinfo": Field("OIDCDisableUserInfo", truth),
            "oidc_scopes": Field("OIDCScopes", texts),
            "bound_audiences": Field("BoundAudiences", texts),
            "bound_issuer": Field("BoundIssuer", texts),
            "allowed_redirect_uris": Field("AllowedRedirectURIs", texts),
            "discovery_ca_pem": Field("DiscoveryCaPem", texts),
            "signing_algs": Field("SigningAlgs", texts),
            "expiration_leeway": _duration_field("ExpirationLeeway"),
            "not_before_leeway": _duration_field("NotBeforeLeeway"),
            "clock_skew_leeway": _duration_field("ClockSkewLeeway"),
            "claim_mappings": Field("ClaimMappings", pairs),
            "list_claim_mappings": Field("ListClaimMappings", pairs),
            "verbose_logging": Field("VerboseLogging", truth),
            "oidc_client_assertion": _CLIENT_ASSERTION,
        },
    ),
}
_BACKUP: Schema = {
    "enabled": Field("Enabled", truth, keeps_empty=True),
    "storage": Part(
        "Storage",
        {
            "url": Field("URL", text),
            "endpoint": Field("Endpoint", text),
            "region": Field("Region", text),
            "access_key_id": Field("AccessKeyID", reference),
            "secret_access_key": Field("SecretAccessKey", reference),
            "ca_pem": Field("CaPem", text),
        },
    ),
    "schedule": Part(
        "Schedule",
        {
            "interval": _duration_field("Interval"),
            "test_interval": _duration_field("TestInterval"),
            "test_disk": Field("TestDiskBytes", _size, _shown_size, keeps_empty=True),
            "test_download": Field("TestDownloadBytes", _size, _shown_size, keeps_empty=True),
            "exclude": Field("Exclude", texts),
            "keep": Part(
                "Retention",
                {
                    period: Field(period.title(), number, keeps_empty=True)
                    for period in ("hourly", "daily", "weekly")
                },
            ),
        },
    ),
}
_POSTGRES: Schema = {
    **{name: Field(name, number) for name in ("members", "cpu", "memory", "retention")},
    **{
        name: Field(name, text)
        for name in ("replication", "node_pool", "backup", "base_image", "image")
    },
    "packages": Field("package", texts),
}
"""The API's names are the fields of `postgres.changes.Changes`."""

KINDS = {
    "node_pool": Kind(schemas.NODE_POOL, "/v1/node/pool"),
    "quota": Kind(_unnamed(schemas.QUOTA), "/v1/quota"),
    "namespace": Kind(_unnamed(schemas.NAMESPACE), "/v1/namespace"),
    "policy": Kind(
        {**_DESCRIPTION, "rules": Field("Rules", text), "job_acl": _JOB_ACL}, "/v1/acl/policy"
    ),
    "role": Kind(
        {**_DESCRIPTION, "policies": Field("Policies", _links, _link_names)}, "/v1/acl/role"
    ),
    "auth_method": Kind(_AUTH_METHOD, "/v1/acl/auth-method"),
    "binding_rule": Kind(
        {
            **_DESCRIPTION,
            "auth_method": Field("AuthMethod", text),
            "selector": Field("Selector", text),
            "bind_type": Field("BindType", text),
            "bind_name": Field("BindName", text),
        },
        "/v1/acl/binding-rule",
    ),
    "admission_policy": Kind(
        {
            **_DESCRIPTION,
            "level": Field("EnforcementLevel", text),
            "policy": Field("Policy", text),
        },
        "/v1/sentinel/policy",
    ),
    "alert_channel": Kind(
        {
            "url": Field("URL", reference),
            "type": Field("Type", text),
            "min_severity": Field("MinSeverity", text),
            "secret": Field("Secret", reference),
        },
        "/v1/alerts/channel",
        default_namespace=ALL_NAMESPACES,
    ),
    "setting": Kind({"value": Field("Value", text)}),
    "backup": Kind(_BACKUP, holds_data=True),
    "variable": Kind(
        {"items": Field("Items", items)}, default_namespace=DEFAULT_NAMESPACE, holds_data=True
    ),
    "postgres": Kind(_POSTGRES, default_namespace=DEFAULT_NAMESPACE, holds_data=True),
    "job": Kind(
        {"file": Field("File", text), "variables": Field("Variables", pairs)},
        default_namespace=DEFAULT_NAMESPACE,
    ),
    "stack": Kind(
        {
            "files": Field("Files", texts),
            "env_files": Field("EnvFiles", texts),
            "profiles": Field("Profiles", texts),
            "keep_missing": Field("KeepMissing", truth),
            "variables": Field("Variables", items),
        },
        default_namespace=DEFAULT_NAMESPACE,
    ),
}
"""In the order in which they are applied. Each refers only to kinds above it."""

WORKLOADS = ("postgres", "job", "stack")
"""The kinds that their own libraries plan. The servers check all others."""
BACKUP = Key("backup", "policy")


def in_order(key: Key) -> int:
    """Return the position of an object's kind, for sorting."""
    return list(KINDS).index(key.kind)


def requirements(key: Key, spec: Spec) -> Iterator[Key]:
    """Yield the objects that must exist for as long as this one does."""
    if key.namespace not in ("", ALL_NAMESPACES):
        yield Key("namespace", key.namespace)
    if key.kind == "namespace":
        if spec.get("Quota"):
            yield Key("quota", spec["Quota"])
    elif key.kind == "role":
        yield from (Key("policy", name) for name in _link_names(spec.get("Policies") or []))
    elif key.kind == "binding_rule":
        yield Key("auth_method", spec.get("AuthMethod", ""))
        if spec.get("BindType") in ("role", "policy") and "${" not in spec.get("BindName", ""):
            yield Key(spec["BindType"], spec.get("BindName", ""))


def default_pool(key: Key, spec: Spec) -> Iterator[Key]:
    """Yield the node pool that an object's jobs go to. Unlike a requirement, a node can create it later."""
    if key.kind == "namespace" and (pools := spec.get("NodePoolConfiguration")):
        yield Key("node_pool", pools.get("Default", ""))
