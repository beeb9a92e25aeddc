"""Compile the rules of several policies into one set of permissions.

An exact rule takes precedence; otherwise, the glob whose wildcards match the fewest characters applies. Rules for
the same name are merged across policies, and a single `deny` overrides them all. Denying a namespace also denies
everything in it, except for the variables and keys that the denying block itself grants.
"""

from collections.abc import Iterable, Iterator

from nomadpy.acl.permissions import Rights
from nomadpy.acl.policy import DENY, LevelRules, NamespaceRules, Rules

MAX_KNOWN = 10_000
"""The size of the decision cache."""

Granted = frozenset[str]

_NOTHING: Granted = frozenset()
_DENIED: Granted = frozenset((DENY,))
_IMPLIED_BY = {"list": ("read", "write"), "read": ("write",)}


class _ScopedRules:
    """Capabilities by name or glob."""

    def __init__(self) -> None:
        self._exact: dict[str, Granted] = {}
        self._globs: dict[str, Granted] = {}

    def add(self, name: str, capabilities: Iterable[str]) -> None:
        """Add a rule's capabilities."""
        rules = self._globs if "*" in name else self._exact
        merged = rules.get(name, _NOTHING) | frozenset(capabilities)
        rules[name] = _DENIED if DENY in merged else merged

    def find(self, name: str) -> Granted:
        """Return the capabilities of the best-matching rule."""
        return self.match(name) or _NOTHING

    def match(self, name: str) -> Granted | None:
        """Like `find`, but return None if no rule matches."""
        granted = self._exact.get(name)
        if granted is not None:
            return granted
        matching = [glob for glob in self._globs if glob_matches(glob, name)]
        return self._globs[min(matching, key=_most_specific_first)] if matching else None

    def rules(self) -> Iterator[tuple[str, Granted]]:
        yield from self._exact.items()
        yield from self._globs.items()


def glob_matches(glob: str, name: str) -> bool:
    """Return whether a name matches a glob, where `*` matches any text, including none. Linear in the name's length."""
    first, *middle = glob.split("*")
    if not middle:
        return glob == name
    last = middle.pop()
    if len(name) < len(first) + len(last) or not (name.startswith(first) and name.endswith(last)):
        return False
    at, end = len(first), len(name) - len(last)
    for piece in middle:
        at = name.find(piece, at, end)
        if at < 0:
            return False
        at += len(piece)
    return True


def _most_specific_first(glob: str) -> tuple[int, str]:
    """Sort key: a glob with more literal characters comes first."""
    return glob.count("*") - len(glob), glob


class KeyRules:
    """Capabilities for KV keys. `default` applies to the keys that no rule matches."""

    def __init__(self) -> None:
        self._scopes = _ScopedRules()

    def add(self, namespace: str, path: str, capabilities: Iterable[str]) -> None:
        """Add a rule's capabilities."""
        self._scopes.add(_variable_scope(namespace, path), capabilities)

    def allows(self, namespace: str, key: str, capability: str, *, default: bool = False) -> bool:
        """See Rights.allows_key."""
        granted = self._scopes.match(_variable_scope(namespace, key))
        return default if granted is None else capability in granted

    def allows_some(self, namespace: str, capability: str, *, default: bool = False) -> bool:
        """See Rights.allows_some_key."""
        rules = self._namespace_rules(namespace)
        if any(capability in granted for _, _, granted in rules):
            return True
        return default and not any(path == "*" for _, path, _ in rules)

    def allows_tree(
        self, namespace: str, prefix: str, capability: str, *, default: bool = False
    ) -> bool:
        """See Rights.allows_key_tree. A restrictive rule counts if it could match any such key."""
        rules = self._namespace_rules(namespace)
        covering = [
            _most_specific_first(name)
            for name, path, granted in rules
            if capability in granted and path.endswith("*") and glob_matches(path, prefix)
        ]
        if not covering and not default:
            return False
        for name, path, granted in rules:
            head, star, _ = path.partition("*")
            overlaps = head.startswith(prefix) or (star and prefix.startswith(head))
            overridden = covering and "*" in name and min(covering) < _most_specific_first(name)
            if capability not in granted and overlaps and not overridden:
                return False
        return True

    def _namespace_rules(self, namespace: str) -> list[tuple[str, str, Granted]]:
        """Return the full name, the path and the capabilities of each rule for a namespace."""
        matches = []
        for name, granted in self._scopes.rules():
            namespaces, _, path = name.partition(_SEPARATOR)
            if glob_matches(namespaces, namespace):
                matches.append((name, path, granted))
        return matches


class CompiledRights:
    """The permissions of a client token."""

    management = False

    def __init__(self, policies: Iterable[Rules]) -> None:
        self._scopes = {
            "namespace": _ScopedRules(),
            "node_pool": _ScopedRules(),
            "host_volume": _ScopedRules(),
        }
        self._variables = _ScopedRules()
        self.keys = KeyRules()
        # The grants of the blocks that deny their namespace.
        self._excepted_variables = _ScopedRules()
        self._excepted_keys = KeyRules()
        self._services = _ScopedRules()
        self._runs = _ScopedRules()
        self._levels: dict[str, Granted] = {}
        self._known: dict[tuple[str, str], bool] = {}
        for rules in policies:
            self._add(rules)

    def _add(self, rules: Rules) -> None:
        for rule in rules.namespaces or ():
            self._scopes["namespace"].add(rule.name, rule.capabilities or ())
            _add_paths(rule, self._variables, self.keys)
            if DENY in (rule.capabilities or ()):
                _add_paths(rule, self._excepted_variables, self._excepted_keys)
            for service in rule.services or ():
                self._services.add(service_place(rule.name, service.name), (service.policy,))
            for runs in rule.runs or ():
                self._runs.add(runs_place(rule.name, runs.name), (runs.policy, "read"))
        for kind, scopes in (("node_pool", rules.node_pools), ("host_volume", rules.host_volumes)):
            for scope in scopes or ():
                self._scopes[kind].add(scope.name, scope.capabilities or ())
        for kind in ("agent", "node", "operator", "quota", "plugin"):
            level: LevelRules | None = getattr(rules, kind)
            if level is not None:
                explicit = getattr(level, "capabilities", None) or ()
                self._grant(kind, {level.policy, *explicit} - {""})

    def _grant(self, kind: str, levels: set[str]) -> None:
        merged = self._levels.get(kind, _NOTHING) | levels
        self._levels[kind] = _DENIED if DENY in merged else merged

    def allows(self, capability: str, place: str = "") -> bool:
        """See Rights."""
        cache_key = (capability, place)
        known = self._known.get(cache_key)
        if known is None:
            if len(self._known) >= MAX_KNOWN:
                # Bound the cache, because names come from requests.
                self._known.clear()
            known = self._known[cache_key] = self._decide(capability, place)
        return known

    def _decide(self, capability: str, scope: str) -> bool:
        kind, _, requested = capability.partition(":")
        if kind == "service":
            if requested == DENY:
                return self.denies_service(scope)
            denied = self.denies_namespace(scope.partition(_SEPARATOR)[0])
            if requested == "write-some":
                return not denied and any(
                    "write" in granted and glob_matches(rule.partition(_SEPARATOR)[0], scope)
                    for rule, granted in self._services.rules()
                )
            return not denied and requested in self._services.find(scope)
        if kind == "runs":
            return requested in self._run_levels(scope)
        scopes = self._scopes.get(kind)
        if scopes is not None:
            return requested in scopes.find(scope)
        granted = self._levels.get(kind, _NOTHING)
        return requested in granted or any(
            broader in granted for broader in _IMPLIED_BY.get(requested, ())
        )

    def _run_levels(self, place: str) -> Granted:
        """Return the levels for one job's runs.

        Without a place, return "some" if any job's runs are readable, and "some-denied" if any are denied.
        """
        if not place:
            return frozenset(
                "some-denied" if DENY in granted else "some" for _, granted in self._runs.rules()
            )
        if self.denies_namespace(place.partition(_SEPARATOR)[0]):
            return _DENIED
        return self._runs.find(place)

    def denies_namespace(self, name: str) -> bool:
        """Return whether the rule that best matches a namespace is `deny`."""
        return self.allows("namespace:deny", name)

    def denies_service(self, place: str) -> bool:
        """Return whether a `deny` rule covers a service or its namespace."""
        namespace = place.partition(_SEPARATOR)[0]
        return self.denies_namespace(namespace) or DENY in self._services.find(place)

    def sees_namespace(self, name: str) -> bool:
        """See Rights."""
        return bool(self._scopes["namespace"].find(name) - _DENIED)

    def allows_variable(self, namespace: str, path: str, operation: str) -> bool:
        """See Rights."""
        scope = _variable_scope(namespace, path)
        granted = self._variables.find(scope)
        if self.denies_namespace(namespace):
            granted &= self._excepted_variables.find(scope)
        return operation in granted or (operation == "list" and "read" in granted)

    def lists_variables(self, namespace: str) -> bool:
        """See Rights."""
        rules = self._excepted_variables if self.denies_namespace(namespace) else self._variables
        return any(
            granted & {"list", "read"} and glob_matches(rule.partition(_SEPARATOR)[0], namespace)
            for rule, granted in rules.rules()
        )

    def writes_variables(self, namespace: str) -> bool:
        """Return whether any path in a namespace can be written."""
        rules = self._excepted_variables if self.denies_namespace(namespace) else self._variables
        return any(
            "write" in granted and glob_matches(rule.partition(_SEPARATOR)[0], namespace)
            for rule, granted in rules.rules()
        )

    def writes_node_pools(self) -> bool:
        """Return whether any node pool can be written."""
        return any("write" in granted for _, granted in self._scopes["node_pool"].rules())

    def allows_key(self, namespace: str, key: str, capability: str) -> bool:
        """See Rights."""
        return all(rules.allows(namespace, key, capability) for rules in self._keys_in(namespace))

    def allows_some_key(self, namespace: str, capability: str) -> bool:
        """See Rights."""
        return all(rules.allows_some(namespace, capability) for rules in self._keys_in(namespace))

    def allows_key_tree(self, namespace: str, prefix: str, capability: str) -> bool:
        """See Rights."""
        return all(
            rules.allows_tree(namespace, prefix, capability) for rules in self._keys_in(namespace)
        )

    def _keys_in(self, namespace: str) -> tuple[KeyRules, ...]:
        """Return the sets of rules that must all grant access to a key."""
        return (
            (self.keys, self._excepted_keys) if self.denies_namespace(namespace) else (self.keys,)
        )


def _add_paths(rule: NamespaceRules, variables: _ScopedRules, keys: KeyRules) -> None:
    for path in (rule.variables.paths or ()) if rule.variables else ():
        variables.add(_variable_scope(rule.name, path.path_spec), path.capabilities or ())
    for path in (rule.kv.paths or ()) if rule.kv else ():
        keys.add(rule.name, path.path_spec, path.capabilities or ())


def _variable_scope(namespace: str, path: str) -> str:
    """Namespace and path as one name, so that the most specific glob over both decides."""
    return f"{namespace}{_SEPARATOR}{path}"


def service_place(namespace: str, name: str) -> str:
    """Return the scope in which to check `service:write`. Service names are case-insensitive."""
    return f"{namespace}{_SEPARATOR}{name.lower()}"


def runs_place(namespace: str, job_id: str) -> str:
    """Return the scope in which to check `runs:read` and `runs:write`."""
    return f"{namespace}{_SEPARATOR}{job_id}"


_SEPARATOR = "\0"


def compile_rights(policies: Iterable[Rules]) -> Rights:
    """Return the combined permissions of these policies."""
    return CompiledRights(policies)
