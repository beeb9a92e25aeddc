"""Parse and validate a policy's rules, written in HCL or JSON.

The result has the shape of RulesJSON in Nomad's API; `compiled.py` compiles it into permissions.
"""

import functools
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec

from nomadpy.hcl import expressions as ast
from nomadpy.hcl.config_parser import Document, Entry, Part, Place, read_either
from nomadpy.hcl.diagnostics import MAX_SHOWN, Diagnostic, HclError, NamedText
from nomadpy.hcl.suggest import did_you_mean
from nomadpy.models.base import Wire
from nomadpy.runtime.errors import InvalidRequestError

MAX_RULES = 256 * 1024
"""The maximum length of a policy, in characters."""

DENY = "deny"

_READ = (
    "list-jobs",
    "parse-job",
    "read-job",
    "csi-list-volume",
    "csi-read-volume",
    "read-job-scaling",
    "list-scaling-policies",
    "read-scaling-policy",
    "host-volume-read",
)
_WRITE = (
    "scale-job",
    "submit-job",
    "dispatch-job",
    "read-logs",
    "read-fs",
    "alloc-exec",
    "alloc-lifecycle",
    "csi-mount-volume",
    "csi-write-volume",
    "submit-recommendation",
    "host-volume-create",
)
NAMESPACE_POLICIES: dict[str, tuple[str, ...]] = {
    DENY: (DENY,),
    "read": _READ,
    "write": _READ + _WRITE,
    "scale": (
        "list-scaling-policies",
        "read-scaling-policy",
        "read-job-scaling",
        "scale-job",
        "read-job",
        "submit-recommendation",
    ),
}
"""The capabilities that each namespace policy level grants."""

INSTEAD_OF_SUBMIT = frozenset(
    (
        "cancel-deployment",
        "delete-service-registration",
        "deregister-job",
        "evaluate-job",
        "fail-deployment",
        "force-periodic-job",
        "gc-allocation",
        "pause-allocation",
        "pause-deployment",
        "plan-job",
        "promote-deployment",
        "purge-job",
        "register-job",
        "revert-job",
        "set-alloc-health-deployment",
        "stable-job",
        "tag-job-version",
        "unblock-deployment",
    )
)
"""Parts of submit-job that can be granted alone."""

_IMPLIES: dict[str, tuple[str, ...]] = {
    "host-volume-write": (
        "host-volume-register",
        "host-volume-create",
        "host-volume-delete",
        "host-volume-read",
    ),
    "host-volume-register": ("host-volume-create", "host-volume-read"),
    "host-volume-create": ("host-volume-read",),
}
"""The capabilities that each namespace capability implies."""

NAMESPACE_CAPABILITIES = frozenset(
    (
        DENY,
        *_READ,
        *_WRITE,
        *INSTEAD_OF_SUBMIT,
        "alloc-node-exec",
        "csi-register-plugin",
        "host-volume-delete",
        "host-volume-register",
        "host-volume-write",
        "read-job-secrets",
        "sentinel-override",
    )
)
VARIABLE_CAPABILITIES = frozenset((DENY, "list", "read", "write", "destroy"))
KEY_CAPABILITIES = frozenset((DENY, "list", "read", "write"))
NODE_POOL_POLICIES = {
    DENY: (DENY,),
    "read": ("read",),
    "write": ("delete", "read", "write"),
}
NODE_POOL_CAPABILITIES = frozenset((DENY, "delete", "read", "write"))
HOST_VOLUME_POLICIES = {
    DENY: (DENY,),
    "read": ("mount-readonly",),
    "write": ("mount-readonly", "mount-readwrite"),
}
HOST_VOLUME_CAPABILITIES = frozenset((DENY, "mount-readonly", "mount-readwrite"))
OPERATOR_POLICIES = {
    DENY: (DENY,),
    "read": ("keyring-read", "license-read"),
    "write": ("keyring-read", "keyring-rotate", "keyring-delete", "license-read", "snapshot-save"),
}
OPERATOR_CAPABILITIES = frozenset(
    # No level implies the last two, which are not Nomad capabilities. Write access should not include breaking things, and
    # plan-cluster reads policies and auth methods, which otherwise needs a management token.
    (DENY, *OPERATOR_POLICIES["write"], "inject-faults", "plan-cluster")
)
SENTINEL_POLICIES = {
    DENY: (DENY,),
    "read": ("sentinel-read",),
    "write": ("sentinel-read", "sentinel-submit", "sentinel-delete"),
}
_WITH_CAPABILITIES = {
    "operator": (OPERATOR_POLICIES, OPERATOR_CAPABILITIES),
    "sentinel": (SENTINEL_POLICIES, frozenset((DENY, *SENTINEL_POLICIES["write"]))),
}

Levels = Mapping[str, tuple[str, ...]]
Known = frozenset[str]
Found = tuple[NamedText, Diagnostic]

FAILED = "Failed to parse ACL Policy: "
INVALID_KEYS = "Invalid or duplicate policy keys: "

_SCOPE_NAME = re.compile(r"[a-zA-Z0-9-*]{1,128}")
_POOL = re.compile(r"[a-zA-Z0-9-_*]{1,128}")


class VariablePath(Wire, frozen=True, kw_only=True):
    """Rules for the variables or KV keys that match a path."""

    path_spec: str = ""
    capabilities: list[str] | None = None


class VariableRules(Wire, frozen=True, kw_only=True):
    """All rules for variables, or for KV keys, in a namespace."""

    paths: list[VariablePath] | None = None


class ServiceRules(Wire, frozen=True, kw_only=True):
    """Whether external services with a name, or with names that match a glob, can be registered. An extension.

    `read` or `write` for the name `*` also allows reading Consul's view of the catalog.
    """

    name: str = ""
    policy: str = ""


class RunRules(Wire, frozen=True, kw_only=True):
    """Access to the runs of the jobs that match a name or glob. An extension. `write` also starts, retries and cancels them."""

    name: str = ""
    policy: str = ""


class NamespaceRules(Wire, frozen=True, kw_only=True):
    """Rules for a namespace name or glob. `capabilities` includes those implied by `policy`.

    `kv`, `services` and `runs` are extensions, so they are omitted when unused.
    """

    name: str = ""
    policy: str = ""
    capabilities: list[str] | None = None
    variables: VariableRules | None = None
    kv: VariableRules | msgspec.UnsetType = msgspec.field(default=msgspec.UNSET, name="KV")
    services: list[ServiceRules] | msgspec.UnsetType = msgspec.UNSET
    runs: list[RunRules] | msgspec.UnsetType = msgspec.UNSET


class PlaceRules(Wire, frozen=True, kw_only=True):
    """Rules for a node pool or a host volume."""

    name: str = ""
    policy: str = ""
    capabilities: list[str] | None = None


class LevelRules(Wire, frozen=True, kw_only=True):
    """Rules for a cluster-wide resource."""

    policy: str = ""


class OperatorRules(Wire, frozen=True, kw_only=True):
    """Operator rules, which accept capabilities as well as a policy level."""

    policy: str = ""
    capabilities: list[str] | None = None


class Rules(Wire, frozen=True, kw_only=True):
    """A policy's parsed rules.

    `raw` is the source text; `extra_keys_hcl` lists unknown keys inside rules, which are ignored.
    """

    namespaces: list[NamespaceRules] | None = None
    node_pools: list[PlaceRules] | None = None
    host_volumes: list[PlaceRules] | None = None
    agent: LevelRules | None = None
    node: LevelRules | None = None
    operator: OperatorRules | None = None
    quota: LevelRules | None = None
    plugin: LevelRules | None = None
    sentinel: OperatorRules | None = None
    raw: str = ""
    extra_keys_hcl: list[str] | None = msgspec.field(default=None, name="ExtraKeysHCL")


@functools.lru_cache(maxsize=1024)
def parse_rules(text: str) -> Rules:
    """Parse a policy's rules. Raises InvalidRequestError listing every error.

    As in Nomad, unknown keys inside a rule are ignored, so stored policies keep working.
    """
    try:
        reader = _read(text, "rules")
        if reader.problems:
            raise HclError(reader.problems)
    except HclError as problem:
        raise InvalidRequestError(f"{FAILED}{problem.message}") from problem
    return Rules(**reader.found, raw=text, extra_keys_hcl=reader.passed_over or None)


def check_rules(text: str, *, name: str = "rules") -> None:
    """Strictly validate new rules, raising HclError with every error and its position.

    Unlike `parse_rules`, this also rejects unknown keys, because a typo in `capabilities = ["deny"]` would leave
    access open. `name` identifies the source in errors. Raises InvalidRequestError if the text is too long or
    contains only comments.
    """
    reader = _read(text, name)
    if reader.problems or reader.unknown:
        raise HclError(_sort_by_position([*reader.problems, *reader.unknown]))


def _read(text: str, name: str) -> _Reader:
    if len(text) > MAX_RULES:
        raise InvalidRequestError(f"the rules exceed the limit of {MAX_RULES} characters")
    reader = _Reader(read_either(text, name=name))
    reader.read()
    # Clients create policies with an empty string as their rules; those grant nothing.
    if text and not (reader.found or reader.problems):
        raise InvalidRequestError("Invalid policy: it has no rules")
    return reader


def _sort_by_position(problems: list[Found]) -> list[Found]:
    return sorted(problems, key=lambda problem: problem[1].start)


@dataclass(slots=True)
class _Fields:
    """The settings in a block. `places` maps each setting, and each individual capability, to its source position."""

    part: Part
    places: dict[str, Place] = field(default_factory=dict)
    policy: str = ""
    capabilities: list[str] | None = None
    capability_places: list[Place] = field(default_factory=list)
    paths: dict[str, VariableRules] = field(default_factory=dict)
    """The `variables` and `kv` blocks."""
    services: list[ServiceRules] = field(default_factory=list)
    runs: list[RunRules] = field(default_factory=list)


class _Reader:
    """Parses one policy and continues after errors. Every message starts with the same text as Nomad's.

    found: the Rules fields that the policy sets. errors: its errors. unknown: unrecognized keys inside rules, which
    are ignored.
    """

    def __init__(self, document: Document) -> None:
        self._document = document
        self.found: dict[str, Any] = {}
        self.problems: list[Found] = []
        self.unknown: list[Found] = []
        self.passed_over: list[str] = []

    def read(self) -> None:
        """Parse the entire policy."""
        scoped_blocks = {
            "namespace": ("namespaces", self._namespace),
            "node_pool": ("node_pools", self._node_pool),
            "host_volume": ("host_volumes", self._host_volume),
        }
        for entry in self._document.body.entries:
            if entry.name in scoped_blocks:
                field_name, read = scoped_blocks[entry.name]
                for label, part in self._labeled_blocks(entry):
                    self.found.setdefault(field_name, []).append(read(label, part, entry))
                continue
            known = entry.name in _SINGLETON_BLOCKS
            parts = self._blocks(entry) if known else []
            if parts is None:
                continue
            if entry.name in self.found or len(parts) != 1 or entry.labels:
                hint = (
                    did_you_mean(entry.name, (*scoped_blocks, *_SINGLETON_BLOCKS))
                    if not known
                    else ""
                )
                self._problem(entry, f"{INVALID_KEYS}{entry.name}", hint)
                continue
            self.found[entry.name] = self._singleton_rule(entry.name, parts[0])
        self.problems = _sort_by_position(self.problems)

    def _namespace(self, name: str, part: Part, entry: Entry) -> NamespaceRules:
        self._check_name(_SCOPE_NAME, name, entry, "namespace")
        known = ("policy", "capabilities", *_PATH_BLOCKS, "service", "runs")
        fields = self._fields(part, known, namespace=name)
        return NamespaceRules(
            name=name,
            policy=fields.policy,
            capabilities=self._capabilities(
                fields, "namespace", NAMESPACE_POLICIES, NAMESPACE_CAPABILITIES
            ),
            variables=fields.paths.get("variables"),
            kv=fields.paths.get("kv", msgspec.UNSET),
            services=fields.services or msgspec.UNSET,
            runs=fields.runs or msgspec.UNSET,
        )

    def _node_pool(self, name: str, part: Part, entry: Entry) -> PlaceRules:
        self._check_name(_POOL, name, entry, "node pool")
        return self._scoped_rule(
            name, part, "node pool", NODE_POOL_POLICIES, NODE_POOL_CAPABILITIES
        )

    def _host_volume(self, name: str, part: Part, entry: Entry) -> PlaceRules:
        self._check_name(_SCOPE_NAME, name, entry, "host volume")
        return self._scoped_rule(
            name, part, "host volume", HOST_VOLUME_POLICIES, HOST_VOLUME_CAPABILITIES
        )

    def _scoped_rule(
        self, name: str, part: Part, what: str, levels: Levels, known: Known
    ) -> PlaceRules:
        fields = self._fields(part, ("policy", "capabilities"))
        return PlaceRules(
            name=name,
            policy=fields.policy,
            capabilities=self._capabilities(fields, what, levels, known),
        )

    def _singleton_rule(self, name: str, part: Part) -> LevelRules | OperatorRules:
        if name in _WITH_CAPABILITIES:
            fields = self._fields(part, ("policy", "capabilities"))
            return OperatorRules(
                policy=fields.policy,
                capabilities=self._capabilities(fields, name, *_WITH_CAPABILITIES[name]),
            )
        fields = self._fields(part, ("policy",))
        self._check_level(fields, name, _SINGLETON_BLOCKS[name])
        return LevelRules(policy=fields.policy)

    def _check_level(self, fields: _Fields, label: str, levels: Iterable[str]) -> None:
        if fields.policy not in levels:
            location = fields.places.get("policy", fields.part)
            hint = did_you_mean(fields.policy, levels) or _one_of(levels)
            self._problem(location, f'Invalid {label} policy: "{fields.policy}"', hint)

    def _capabilities(
        self, fields: _Fields, label: str, levels: Levels, known: Known
    ) -> list[str] | None:
        """Return the explicit capabilities, then those from the policy level, plus any that they imply."""
        if fields.policy:
            self._check_level(fields, label, levels)
        self._check_capabilities(fields, label, known)
        explicit = fields.capabilities or []
        implied = [extra for capability in explicit for extra in _IMPLIES.get(capability, ())]
        return [*explicit, *levels.get(fields.policy, ()), *implied] or None

    def _check_capabilities(self, fields: _Fields, label: str, known: Known) -> None:
        for capability, location in zip(
            fields.capabilities or (), fields.capability_places, strict=True
        ):
            if capability not in known:
                hint = did_you_mean(capability, known) or _one_of(known)
                self._problem(location, f"Invalid {label} capability '{capability}'", hint)

    def _paths(self, block: str, part: Part, namespace: str) -> Iterator[VariablePath]:
        noun, known, in_effect = _PATH_BLOCKS[block]
        for entry in part.entries:
            if entry.name != "path":
                message = f"Invalid {block} rule: {entry.name}"
                self._problem(entry, message, 'Write path "..." { ... }.')
                continue
            for path, inner in self._labeled_blocks(entry):
                if not path:
                    message = f"Invalid missing {noun} path in namespace {namespace}"
                    self._problem(entry, message)
                elif path.startswith("/"):
                    self._problem(
                        entry, f'Invalid {noun} path "{path}": it must not start with "/"'
                    )
                fields = self._fields(inner, ("capabilities",))
                self._check_capabilities(fields, noun, known)
                yield VariablePath(path_spec=path, capabilities=in_effect(fields.capabilities))

    def _named_rules[Named: (ServiceRules, RunRules)](
        self, entry: Entry, kind: type[Named]
    ) -> list[Named]:
        """Earlier releases ignored this key, so a mistake in it is treated as an unknown key, and stored policies still load."""
        before = len(self.problems)
        rules = []
        for name, part in self._labeled_blocks(entry):
            fields = self._fields(part, ("policy",))
            # The catalog is not filtered by name, so reading is all or nothing.
            levels = (DENY, "read", "write") if name == "*" or kind is RunRules else (DENY, "write")
            self._check_level(fields, entry.name, levels)
            rules.append(kind(name=name, policy=fields.policy))
        errors = self.problems[before:]
        del self.problems[before:]
        self.unknown += errors[: max(0, MAX_SHOWN - len(self.unknown))]
        return [] if errors else rules

    def _fields(self, part: Part, known: tuple[str, ...], *, namespace: str = "") -> _Fields:
        fields = _Fields(part)
        for entry in part.entries:
            name, value = entry.name, entry.value
            if name not in known:
                self.passed_over.append(name)
                if len(self.unknown) < MAX_SHOWN:
                    hint = did_you_mean(name, known) or f"Valid keys: {', '.join(known)}."
                    self.unknown.append(self._make_problem(entry, f"{INVALID_KEYS}{name}", hint))
            elif name == "service":
                fields.services += self._named_rules(entry, ServiceRules)
            elif name == "runs":
                fields.runs += self._named_rules(entry, RunRules)
            elif entry.labels:
                self._problem(entry, f"Invalid rule: {name} does not take a label")
            elif name in _PATH_BLOCKS:
                for inner in self._blocks(entry) or ():
                    before = fields.paths.get(name, VariableRules()).paths or []
                    paths = [*before, *self._paths(name, inner, namespace)]
                    fields.paths[name] = VariableRules(paths=paths or None)
            elif name == "capabilities":
                if isinstance(value, ast.Items):
                    names = [self._text(item, DENY) for item in value.items]
                    fields.capabilities = [*(fields.capabilities or ()), *names]
                    fields.capability_places += value.items
                else:
                    self._problem(value, "capabilities must be a list of strings")
            else:
                fields.policy = self._text(value, "")
                fields.places[name] = value
        return fields

    def _text(self, value: ast.Node, default: str) -> str:
        """Record an error and return `default` if the value is not a string."""
        if isinstance(value, ast.Literal) and isinstance(value.value, str):
            return value.value
        self._problem(value, "the value must be a double-quoted string")
        return default

    def _check_name(self, allowed: re.Pattern[str], name: str, location: Place, label: str) -> None:
        if allowed.fullmatch(name) is None:
            hint = f"It must match {allowed.pattern}; * is a wildcard."
            self._problem(location, f'Invalid {label} name: "{name}"', hint)

    def _blocks(self, entry: Entry) -> list[Part] | None:
        """Record an error and return None if the entry is not a block."""
        try:
            return self._document.blocks(entry)
        except HclError as error:
            self.problems += error.problems
            return None

    def _labeled_blocks(self, entry: Entry) -> list[tuple[str, Part]]:
        try:
            return self._document.labelled_blocks(entry)
        except HclError as error:
            self.problems += error.problems
            return []

    def _problem(self, location: Place, message: str, hint: str = "") -> None:
        """Record an error, raising HclError once there are too many to show so that bad input stays cheap."""
        self.problems.append(self._make_problem(location, message, hint))
        if len(self.problems) >= MAX_SHOWN:
            raise HclError(_sort_by_position(self.problems))

    def _make_problem(self, location: Place, message: str, hint: str) -> Found:
        return self._document.text, Diagnostic(location.start, location.end, message, hint)


def _variable_capabilities(explicit: list[str] | None) -> list[str] | None:
    """Return the effective capabilities: deny cancels the others, and read includes list."""
    if explicit and DENY in explicit:
        return [DENY]
    return (
        [*explicit, "list"]
        if explicit and "read" in explicit and "list" not in explicit
        else explicit
    )


def _key_capabilities(explicit: list[str] | None) -> list[str] | None:
    """Like `_variable_capabilities`, and write includes read, as it does in Consul."""
    if explicit and "write" in explicit and "read" not in explicit:
        explicit = [*explicit, "read"]
    return _variable_capabilities(explicit)


_PATH_BLOCKS = {
    "variables": ("variable", VARIABLE_CAPABILITIES, _variable_capabilities),
    "kv": ("key", KEY_CAPABILITIES, _key_capabilities),
}
"""For each block of path rules: its noun in errors, its capabilities, and what they imply."""


def _one_of(words: Iterable[str]) -> str:
    return f"Use one of {', '.join(sorted(words))}."


_LEVELS = (DENY, "read", "write")
_SINGLETON_BLOCKS: dict[str, tuple[str, ...]] = {
    "agent": _LEVELS,
    "node": _LEVELS,
    "operator": _LEVELS,
    "quota": _LEVELS,
    "plugin": (*_LEVELS, "list"),
    "sentinel": _LEVELS,
}
"""Blocks that can appear only once, and their policy levels."""
