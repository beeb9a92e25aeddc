"""Decisions of a real Nomad server's evaluator, recorded for 198 sets of policies.

`decisions.jsonl` has one set per line: the policies, and the queries (kind, name, path and operation) that were allowed
and denied. `error` is set for rejected policies.
"""

import json
from pathlib import Path

import pytest

from nomadpy.acl.compiled import CompiledRights, glob_matches
from nomadpy.acl.policy import Rules, parse_rules
from nomadpy.runtime.errors import InvalidRequestError

ROWS = [
    json.loads(line)
    for line in (Path(__file__).parent / "decisions.jsonl").read_text().splitlines()
]


def decide(permissions: CompiledRights, question: str) -> bool:
    kind, *words = question.split(" ")
    match kind:
        case "namespace" | "node-pool" | "host-volume":
            name, operation = words
            return permissions.allows(f"{kind.replace('-', '_')}:{operation}", name)
        case "variable":
            return permissions.allows_variable(*words)
        case "any-namespace-capability":
            return permissions.sees_namespace(*words)
        case "variable-search":
            return permissions.lists_variables(*words)
        case "operator":
            return permissions.allows(f"operator:{words[0]}")
    return permissions.allows(kind.replace("-", ":"))


def denied_elsewhere(policies: list[Rules], question: str) -> bool:
    """Whether several rules for one path disagree: Nomad lets one of them pass where another denies; here deny wins."""
    _, namespace, path, _ = question.split(" ")
    rules: dict[tuple[str, str], list[bool]] = {}
    for policy in policies:
        for scope in policy.namespaces or ():
            for path_rule in (scope.variables.paths or ()) if scope.variables else ():
                if glob_matches(scope.name, namespace) and glob_matches(path_rule.path_spec, path):
                    denies = "deny" in (path_rule.capabilities or ())
                    rules.setdefault((scope.name, path_rule.path_spec), []).append(denies)
    return any(len(set(denies)) == 2 for denies in rules.values())


def test_every_recorded_decision_is_the_same() -> None:
    compared = denies = searches = 0
    for row in ROWS:
        if "error" in row:
            continue
        policies = [parse_rules(text) for text in row["policies"]]
        permissions = CompiledRights(policies)
        for expected in (True, False):
            for question in row["allowed" if expected else "denied"]:
                compared += 1
                if decide(permissions, question) is expected:
                    continue
                if question.startswith("variable-search "):
                    # Nomad asks only whether some rule's namespace begins with this name. Rows are filtered one by one in
                    # both, so nothing leaks there; here a glob such as `team-*` finds its variables too, and a denied namespace has none.
                    searches += 1
                    continue
                assert question.startswith("variable "), (question, row["policies"])
                assert expected, (question, row["policies"])
                assert denied_elsewhere(policies, question), (question, row["policies"])
                denies += 1
    assert compared > 6000
    assert (denies, searches) == (5, 56)


@pytest.mark.parametrize("row", [row for row in ROWS if "error" in row], ids=lambda r: r["error"])
def test_invalid_policies_get_nomads_error_messages(row: dict[str, object]) -> None:
    with pytest.raises(InvalidRequestError) as caught:
        for text in row["policies"]:
            parse_rules(text)
    assert row["error"] in caught.value.message
