"""Apply binding rules to a login's claims to determine its permissions. Pure."""

import re
from collections.abc import Mapping

import msgspec

from nomadpy.feature_state.auth_methods import acl_binding_rules_by_method
from nomadpy.models.access.auth_method import AuthMethod, BindingRule
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.reads import filter_expression
from nomadpy.server.organizations.login.claims import Claims
from nomadpy.state.engine.snapshot import Snapshot

DEFAULT_NAME_FORMAT = "${auth_method_type}-${auth_method_name}"
MAX_NAME = 256
"""The maximum length of a token name. Longer names are truncated."""

_NAME = re.compile(r"[a-zA-Z0-9-]{1,128}")
_VARIABLE = re.compile(r"\$\$\{|\$\{\s*([^{}]*?)\s*\}")
_PREFIXES = ("failed to create result paginator: failed to read filter expression: ",)


class Bindings(msgspec.Struct, frozen=True):
    """The policy names and role IDs that a login gets. Both are empty if `management` is set."""

    management: bool = False
    policies: list[str] = []
    roles: list[str] = []

    def __bool__(self) -> bool:
        """Whether they permit anything."""
        return self.management or bool(self.policies or self.roles)


def bind(snapshot: Snapshot, method: AuthMethod, claims: Claims) -> Bindings:
    """Apply an auth method's rules. A rule grants nothing if its policy or role does not exist, or if its bind name
    uses a mapped claim that this user lacks.

    Raises InvalidRequestError if a matching rule produces an invalid name.
    """
    policies: list[str] = []
    roles: list[str] = []
    absent = _absent_values(method, claims)
    for rule in acl_binding_rules_by_method(snapshot, method.name):
        if not matches(rule.selector, claims):
            continue
        if rule.bind_type == "management":
            return Bindings(management=True)
        if any(match[1] in absent for match in _VARIABLE.finditer(rule.bind_name)):
            continue
        name = bind_name(rule, claims)
        if rule.bind_type == "policy" and snapshot.acl_policy(name) is not None:
            policies.append(name)
        role = snapshot.acl_role_by_name(name) if rule.bind_type == "role" else None
        if role is not None:
            roles.append(role.id)
    return Bindings(False, list(dict.fromkeys(policies)), list(dict.fromkeys(roles)))


def matches(selector: str, claims: Claims) -> bool:
    """Whether a selector matches the claims. An empty selector always matches, and an invalid one
    never does.
    """
    if not selector:
        return True
    try:
        return bool(filter_expression.parse(selector)(claims))
    except InvalidRequestError:
        return False


def selector_error(selector: str) -> str:
    """Return a selector's validation error, or ""."""
    if not selector:
        return ""
    try:
        filter_expression.parse(selector)(Claims())
    except InvalidRequestError as error:
        text = error.message
        for prefix in _PREFIXES:
            text = text.removeprefix(prefix)
        if "find key" in text:
            text = (
                "use value.NAME or list.NAME, with a name from ClaimMappings or ListClaimMappings"
            )
        return f"selector is invalid: {text}"
    return ""


def bind_name(rule: BindingRule, claims: Claims) -> str:
    """Return the policy or role name that a rule grants. Interpolated values are lowercased.

    Raises InvalidRequestError for a missing value or an invalid name.
    """
    values = {f"value.{name}": text.lower() for name, text in claims.value.items()}
    name = interpolate(rule.bind_name, values)
    if not _NAME.fullmatch(name):
        raise InvalidRequestError(
            f'computed "{rule.bind_type}" bind name for bind target is invalid: "{name}": use at '
            f"most 128 letters, digits and dashes (binding rule {rule.id})"
        )
    return name


def token_name(method: AuthMethod, claims: Claims) -> str:
    """The name of the token that a login gets; a mapped claim that the user lacks is empty."""
    values = dict.fromkeys(_absent_values(method, claims), "")
    values |= {f"value.{name}": text for name, text in claims.value.items()}
    values |= {"auth_method_type": method.type, "auth_method_name": method.name}
    return interpolate(method.token_name_format or DEFAULT_NAME_FORMAT, values)[:MAX_NAME]


def _absent_values(method: AuthMethod, claims: Claims) -> list[str]:
    """Return the variables of ClaimMappings for which this login has no claim."""
    mappings = (method.config.claim_mappings if method.config else None) or {}
    return [f"value.{name}" for name in mappings.values() if name not in claims.value]


def interpolate(text: str, values: Mapping[str, str]) -> str:
    """Replace each ${NAME}; $${ stands for ${. Raises InvalidRequestError for a name without a value."""

    def value(match: re.Match[str]) -> str:
        name = match[1]
        if name is None:
            return "${"
        if name not in values:
            known = ", ".join(sorted(values)) or "none"
            raise InvalidRequestError(
                f'"{text}" uses ${{{name}}}, which is not set for this login; available values: '
                f"{known}"
            )
        return values[name]

    return _VARIABLE.sub(value, text)
