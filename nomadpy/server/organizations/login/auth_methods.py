"""ACL.*AuthMethod* and ACL.*BindingRule*: how users log in and which permissions they get."""

import base64
import hashlib

import msgspec

from nomadpy.feature_state.auth_methods import (
    ACLAuthMethodDelete,
    ACLAuthMethodUpsert,
    ACLBindingRuleDelete,
    ACLBindingRuleUpsert,
    acl_auth_method,
    acl_auth_methods,
    acl_binding_rule,
    acl_binding_rules,
)
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models import calls
from nomadpy.models.access.auth_method import (
    AuthMethod,
    AuthMethodStub,
    BindingRule,
    BindingRuleStub,
    sanitized,
)
from nomadpy.models.access.login import AuthMethodWrite, BindingRuleWrite
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import logins
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.access.access_control.auth_method_view import (
    shown_method,
)
from nomadpy.server.access.access_control.guards import digest, registration
from nomadpy.server.kernel.endpoint_base import Services, commit, written
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.organizations.login.method_rules import (
    merged_method,
    method_errors,
    rule_errors,
    with_defaults,
)
from nomadpy.state.engine.snapshot import Snapshot


class AuthMethods:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        register = registration(services)
        register(logins.LIST_METHODS, self.list)
        register(logins.GET_METHOD, self.get)
        register(logins.UPSERT_METHOD, self.upsert)
        register(logins.DELETE_METHOD, self.delete)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List auth methods, without their configuration."""

        def read(snapshot: Snapshot) -> Listing[AuthMethod]:
            return Listing(
                acl_auth_methods(snapshot),
                request.options,
                token=lambda method: method.name,
                row=lambda method: encode(method_stub(method)),
                shown=method_stub,
            )

        return await self._queries.page(
            context, logins.LIST_METHODS, request, ("acl_auth_methods",), read
        )

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """One auth method; its secrets are redacted."""
        return await self._queries.row(
            request.options,
            "acl_auth_methods",
            lambda snapshot: acl_auth_method(snapshot, request.id),
            missing="ACL auth-method not found",
            key=request.id,
            show=shown_method,
        )

    async def upsert(self, _: CallContext, request: AuthMethodWrite) -> Answer:
        """Create or update an auth method. Omitted fields keep their values."""
        core = self._core
        method = merged_method(
            request.method, acl_auth_method(core.snapshot(), request.method.name)
        )
        method = checked_method(method, core.settings)
        redacted = sanitized(method)
        written_by_user = [
            getattr(redacted, name)
            for name in redacted.__struct_fields__
            if not name.endswith(("_time", "_index", "hash"))
        ]
        method = msgspec.structs.replace(method, hash=digest(written_by_user))
        applied = await commit(
            core,
            ACLAuthMethodUpsert(methods=[method]),
            request.options,
            ("acl_auth_methods", method.name),
        )
        stored = acl_auth_method(core.snapshot(), method.name)
        return written(None if stored is None else shown_method(stored), applied.index)

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete an auth method. Tokens that it issued remain valid until they expire."""
        return await commit(
            self._core,
            ACLAuthMethodDelete(names=[request.id]),
            request.options,
            ("acl_auth_methods", request.id),
        )


class BindingRules:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        register = registration(services)
        register(logins.LIST_RULES, self.list)
        register(logins.GET_RULE, self.get)
        register(logins.UPSERT_RULE, self.upsert)
        register(logins.DELETE_RULE, self.delete)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """All binding rules, by ID."""

        def read(snapshot: Snapshot) -> Listing[BindingRule]:
            return Listing(
                acl_binding_rules(snapshot),
                request.options,
                token=lambda rule: rule.id,
                row=lambda rule: encode(rule_stub(rule)),
                shown=rule_stub,
            )

        return await self._queries.page(
            context, logins.LIST_RULES, request, ("acl_binding_rules",), read
        )

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """One binding rule."""
        return await self._queries.row(
            request.options,
            "acl_binding_rules",
            lambda snapshot: acl_binding_rule(snapshot, request.id),
            missing="ACL binding rule not found",
            key=request.id,
        )

    async def upsert(self, _: CallContext, request: BindingRuleWrite) -> Answer:
        """Create or update a binding rule. Its auth method cannot change."""
        core, rule = self._core, request.rule
        before = acl_binding_rule(core.snapshot(), rule.id) if rule.id else None
        if before is not None:
            if rule.auth_method not in ("", before.auth_method):
                raise InvalidRequestError(
                    "cannot update auth method for binding rule, create a new rule instead"
                )
            rule = msgspec.structs.replace(
                rule,
                auth_method=before.auth_method,
                bind_type=rule.bind_type or before.bind_type,
                bind_name=rule.bind_name
                or ("" if rule.bind_type == "management" else before.bind_name),
            )
        elif rule.id:
            raise InvalidRequestError(f"cannot find binding rule {rule.id}")
        problems = rule_errors(rule)
        if problems:
            raise InvalidRequestError(f"binding rule 0 invalid: {format_errors(problems)}")
        rule = msgspec.structs.replace(
            rule,
            id=rule.id or core.entropy.uuid(),
            create_index=0 if before is None else before.create_index,
        )
        rule = msgspec.structs.replace(rule, hash=rule_hash(rule))
        applied = await commit(
            core,
            ACLBindingRuleUpsert(rules=[rule]),
            request.options,
            ("acl_binding_rules", rule.id),
        )
        snapshot = core.snapshot()
        stored = acl_binding_rule(snapshot, rule.id) or next(
            # A retried request already created its rule under another ID.
            (
                candidate
                for candidate in acl_binding_rules(snapshot)
                if candidate.modify_index == applied.index
            ),
            None,
        )
        return written(stored, applied.index)

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a binding rule. Tokens issued through it remain valid until they expire."""
        return await commit(
            self._core,
            ACLBindingRuleDelete(ids=[request.id]),
            request.options,
            ("acl_binding_rules", request.id),
        )


def checked_method(method: AuthMethod, settings: ServerSettings) -> AuthMethod:
    """Return an auth method with its defaults. Raises InvalidRequestError."""
    min_ttl_ns = int(settings.token_min_ttl_s * 1e9)
    max_ttl_ns = int(settings.token_max_ttl_s * 1e9)
    if problems := method_errors(method, min_ttl_ns, max_ttl_ns):
        raise InvalidRequestError(f"auth method 0 invalid: {format_errors(problems)}")
    return with_defaults(method)


def method_stub(method: AuthMethod) -> AuthMethodStub:
    """Return the auth method's list stub."""
    return AuthMethodStub(
        name=method.name,
        type=method.type,
        default=method.default,
        hash=method.hash,
        create_index=method.create_index,
        modify_index=method.modify_index,
    )


def rule_stub(rule: BindingRule) -> BindingRuleStub:
    """Return the binding rule's list stub."""
    return BindingRuleStub(
        id=rule.id,
        description=rule.description,
        auth_method=rule.auth_method,
        hash=rule.hash,
        create_index=rule.create_index,
        modify_index=rule.modify_index,
    )


def rule_hash(rule: BindingRule) -> str:
    """Hash a rule as Nomad does, with BLAKE2b over the concatenated fields."""
    fields = (
        rule.id,
        rule.description,
        rule.auth_method,
        rule.selector,
        rule.bind_type,
        rule.bind_name,
    )
    hashed = hashlib.blake2b("".join(fields).encode(), digest_size=32)
    return base64.b64encode(hashed.digest()).decode("ascii")
