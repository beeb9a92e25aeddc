"""Copies tokens, auth methods and binding rules, unless they would grant something else here than in the source."""

import copy
import re
from collections.abc import Iterable
from datetime import datetime
from functools import cached_property

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.migration.kinds import Item, Kind, NotTakenError, Setting, SkippedError
from nomadpy.migration.reading import Json, one_of, optional_rows
from nomadpy.models.access.auth_method import OIDC, REDACTED
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND

_LISTS = {"policy": "/v1/acl/policies", "role": "/v1/acl/roles"}
_PATHS = {"policy": "/v1/acl/policy", "role": "/v1/acl/role/name"}
_RULE_KEY = ("AuthMethod", "Selector", "BindType", "BindName")


class _Grants:
    """Compares what a policy or role name grants in the two clusters."""

    def __init__(self, setting: Setting) -> None:
        self._setting = setting
        self._matches: dict[tuple[str, str], bool] = {}

    def require_same(self, kind: str, names: Iterable[str]) -> None:
        """Raise NotTakenError if the destination has one of the names with another meaning."""
        for name in names:
            if not self._is_same(kind, name):
                raise NotTakenError(
                    f'{kind} "{name}" grants other access here than in the source: '
                    "replace it with -overwrite, or rename one of them"
                )

    def matching(self, kind: str, bind_name: str) -> list[str]:
        """Return the destination's names that a bind name with `${...}` can produce."""
        pattern = ".*".join(map(re.escape, re.split(r"\$\{[^}]*\}", bind_name)))
        rows = optional_rows(self._setting.target, _LISTS[kind])
        return [row["Name"] for row in rows if re.fullmatch(pattern, row["Name"])]

    def _is_same(self, kind: str, name: str) -> bool:
        if (kind, name) not in self._matches:
            self._matches[kind, name] = self._compare(kind, name)
        return self._matches[kind, name]

    def _compare(self, kind: str, name: str) -> bool:
        setting, path = self._setting, f"{_PATHS[kind]}/{escaped(name)}"
        new = setting.planned_objects.get((kind, "", name)) or one_of(setting.target, path)
        if new is None:
            return True
        old = one_of(setting.source, path)
        if old is None:
            return False
        if kind == "policy":
            return bool(old["Rules"] == new["Rules"])
        policies = _names(new["Policies"])
        return policies == _names(old["Policies"]) and all(
            self._is_same("policy", policy) for policy in policies
        )


def _names(links: list[Json] | None) -> list[str]:
    return sorted(link["Name"] for link in links or [])


class Tokens(Kind):
    """Client tokens, with their accessor and secret IDs. Without -tokens, their secrets are not even read."""

    name, list_path, path = "token", "/v1/acl/tokens", "/v1/acl/token"
    reason = "add -tokens to copy it, or create a new one with `nomadpy acl token create`"

    def rows(self, namespace: str) -> list[Json]:
        return [
            {**row, "Name": row["Name"] or row["AccessorID"]} for row in super().rows(namespace)
        ]

    def place(self, item: Item) -> str:
        return f"{self.path}/{escaped(item.row['AccessorID'])}"

    def read(self, item: Item) -> Json:
        if item.row.get("Type") == "management":
            raise SkippedError(
                "management tokens are never copied: create one with `nomadpy acl token create -type management`"
            )
        if not self.setting.tokens:
            raise SkippedError(self.reason)
        if 0 < _expiry_s(item.row) <= SystemClock.now_ns() // SECOND:
            raise SkippedError("it has expired")
        token = super().read(item)
        self._grants.require_same("policy", token["Policies"])
        self._grants.require_same("role", _names(token["Roles"]))
        return token

    def content(self, found: Json) -> Json:
        kept = ("AccessorID", "SecretID", "Name", "Type", "Global", "ExpirationTime")
        return {
            **{name: found.get(name) for name in kept},
            "Policies": sorted(found.get("Policies") or []),
            # Roles have new IDs here.
            "Roles": [{"Name": name} for name in _names(found.get("Roles"))],
        }

    def differences(self, item: Item, present: Json) -> list[str]:
        names = super().differences(item, present)
        if _expiry_s(item.wanted) == _expiry_s(present):
            names = [name for name in names if name != "ExpirationTime"]
        if "SecretID" in names:
            raise NotTakenError("another token here has its accessor ID: delete that one first")
        return names

    def write(self, item: Item) -> None:
        try:
            self.setting.target.put(self.place(item), item.wanted)
        except ApiError as error:
            # A proxy's or server's error may quote the request.
            raise NotTakenError(str(error).replace(item.wanted["SecretID"], REDACTED)) from None

    @cached_property
    def _grants(self) -> _Grants:
        return _Grants(self.setting)


def _expiry_s(token: Json) -> int:
    """Return when a token expires, in Unix seconds, or 0 if it does not."""
    text = token.get("ExpirationTime")
    return max(0, int(datetime.fromisoformat(text).timestamp())) if text else 0


class AuthMethods(Kind):
    """The source does not reveal a method's secrets, so the destination keeps its own."""

    name, list_path, path = "auth-method", "/v1/acl/auth-methods", "/v1/acl/auth-method"

    def read(self, item: Item) -> Json:
        method = super().read(item)
        config = method["Config"] = method.get("Config") or {}
        present = (self.find(item) or {}).get("Config") or {}
        update = f"`nomadpy acl auth-method update -config @FILE {item.name}`"
        if config.get("OIDCClientSecret") == REDACTED and not present.get("OIDCClientSecret"):
            config["OIDCClientSecret"] = ""
            item.notes.append(f"logins fail until you set its OIDCClientSecret with {update}")
        if _private_key(config) == REDACTED and not _private_key(present):
            raise SkippedError(
                "its private key cannot be read: create it with `nomadpy acl auth-method create`, "
                "and run this command again for its binding rules"
            )
        if (config.get("OIDCClientAssertion") or {}).get("KeySource") == "nomad":
            item.notes.append("the provider must trust this cluster's signing keys")
        if method["Type"] == OIDC:
            uris = [
                *(present.get("AllowedRedirectURIs") or []),
                *(config.get("AllowedRedirectURIs") or []),
            ]
            config["AllowedRedirectURIs"] = list(dict.fromkeys(uris))
            item.notes.append(
                f"for logins in the web UI, add this cluster's address to AllowedRedirectURIs with {update}, "
                "and at the provider"
            )
        return method

    def differences(self, item: Item, present: Json) -> list[str]:
        current = _settings(self.content(present))
        wanted = _settings(item.wanted)
        return sorted(name for name in wanted | current if wanted.get(name) != current.get(name))


def _private_key(config: Json) -> str:
    key = (config.get("OIDCClientAssertion") or {}).get("PrivateKey") or {}
    return str(key.get("PemKey") or "")


def _settings(method: Json) -> Json:
    """Return the fields that are set, including those of the configuration."""
    fields = copy.copy(method)
    fields |= fields.pop("Config", None) or {}
    return {name: value for name, value in fields.items() if value and value != "0s"}


class BindingRules(Kind):
    """Rules are matched by their content, because their IDs differ between clusters."""

    name, list_path, path = "binding-rule", "/v1/acl/binding-rules", "/v1/acl/binding-rule"
    key, not_copied = "ID", ("ID",)

    def place(self, item: Item) -> str:
        return f"{self.path}/{escaped(item.row['ID'])}"

    def read(self, item: Item) -> Json:
        rule = super().read(item)
        item.name = f"{rule['AuthMethod']}: {rule['BindType']} {rule['BindName']}".strip()
        self._require_same_method(rule["AuthMethod"])
        if (kind := rule["BindType"]) in _LISTS:
            self._grants.require_same(kind, self._grants.matching(kind, rule["BindName"]))
        else:
            item.notes.append("it grants management tokens")
        return rule

    def find(self, item: Item) -> Json | None:
        key = [item.wanted[name] for name in _RULE_KEY]
        return next((rule for rule in self._present if [rule[n] for n in _RULE_KEY] == key), None)

    def differences(self, item: Item, present: Json) -> list[str]:  # noqa: ARG002
        """A matching rule can differ only in its description."""
        return []

    def write(self, item: Item) -> None:
        self._present.append(self.setting.target.put(self.path, item.wanted))

    def _require_same_method(self, name: str) -> None:
        """A method of the same name may trust another provider."""
        if (AuthMethods.name, "", name) in self.setting.planned_objects:
            return
        methods, method = AuthMethods(self.setting), Item("", name, {})
        if (present := methods.find(method)) is None:
            raise SkippedError(f'its auth method "{name}" was not copied')
        method.wanted = methods.read(method)
        if methods.differences(method, present):
            raise NotTakenError(f'auth method "{name}" differs here: replace it with -overwrite')

    @cached_property
    def _present(self) -> list[Json]:
        target = self.setting.target
        rows = optional_rows(target, self.list_path)
        rules = (one_of(target, f"{self.path}/{escaped(row['ID'])}") for row in rows)
        return [rule for rule in rules if rule]

    @cached_property
    def _grants(self) -> _Grants:
        return _Grants(self.setting)
