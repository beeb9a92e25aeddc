"""Policy parsing, and the permissions that policies grant."""

import contextlib
import json
import re

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.acl.compiled import CompiledRights, glob_matches
from nomadpy.acl.policy import MAX_RULES, NAMESPACE_POLICIES, check_rules, parse_rules
from nomadpy.hcl.diagnostics import MAX_SHOWN, HclError
from nomadpy.runtime.errors import InvalidRequestError

HCL = """
# who deploys the shop
namespace "shop-*" {
  policy       = "read"
  capabilities = ["submit-job"]
  variables {
    path "nomad/jobs/*" { capabilities = ["read"] }
  }
}
node { policy = "read" }
operator { capabilities = ["snapshot-save"] }
"""
JSON = {
    "namespace": {
        "shop-*": {
            "policy": "read",
            "capabilities": ["submit-job"],
            "variables": {"path": {"nomad/jobs/*": {"capabilities": ["read"]}}},
        }
    },
    "node": {"policy": "read"},
    "operator": {"capabilities": ["snapshot-save"]},
}


def in_lists(value: object) -> object:
    """JSON as Go's HCL library writes it: every block is a list of one."""
    if isinstance(value, dict):
        return {
            key: [in_lists(item)] if isinstance(item, dict) else item for key, item in value.items()
        }
    return value


def test_hcl_and_both_forms_of_json_are_the_same_rules() -> None:
    rules = [parse_rules(text) for text in (HCL, json.dumps(JSON), json.dumps(in_lists(JSON)))]
    assert len({msgspec.json.encode(msgspec.structs.replace(r, raw="")) for r in rules}) == 1
    permissions = CompiledRights(rules[:1])
    assert permissions.allows("namespace:submit-job", "shop-eu")
    assert not permissions.allows("namespace:submit-job", "shop")
    assert not permissions.allows("namespace:alloc-exec", "shop-eu")
    assert permissions.allows("node:read")
    assert not permissions.allows("node:write")
    assert permissions.allows("operator:snapshot-save")
    assert not permissions.allows("operator:read")
    assert permissions.allows_variable("shop-eu", "nomad/jobs/web", "list")
    assert not permissions.allows_variable("shop-eu", "nomad/jobs/web", "write")
    assert not permissions.management
    assert not permissions.allows("management")


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('namespace "x" { policy = "all" }', 'Invalid namespace policy: "all"'),
        ('namespace "x" { policy = read }', "a double-quoted string"),
        ('namespace { policy = "read" }', "requires a label"),
        ('namespaces "x" { policy = "read" }', 'Did you mean "namespace"'),
        ('namespace "x" { capabilities = "read-job" }', "must be a list"),
        ('namespace "x" { capabilities = ["read-jobs"] }', 'Did you mean "read-job"'),
        ('namespace "x" {', "no closing brace"),
        ('host_volume "a b" { policy = "read" }', "Invalid host volume name"),
        (
            'namespace "x" { variables { path "/a" { capabilities = ["read"] } } }',
            'must not start with "/"',
        ),
        ("x" * (MAX_RULES + 1), "exceed the limit"),
    ],
)
def test_an_invalid_policy_has_a_specific_error(text: str, words: str) -> None:
    with pytest.raises(InvalidRequestError) as caught:
        parse_rules(text)
    assert words in caught.value.message


def test_an_unknown_name_inside_a_rule_has_no_effect_and_is_reported() -> None:
    rules = parse_rules('namespace "x" {\n  policy = "read"\n  capabilites = ["deny"]\n}')
    assert rules.extra_keys_hcl == ["capabilites"]


def parse_errors(text: str, name: str = "dev.hcl") -> str:
    with pytest.raises(HclError) as caught:
        check_rules(text, name=name)
    return caught.value.message


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (
            'namespace "shop" {\n  policy = "write"\n  capabilites = ["deny"]\n}',
            'dev.hcl:3,3: Invalid or duplicate policy keys: capabilites: Did you mean "capabilities"?',
        ),
        ('namespace "x" { polcy = "read" }', 'polcy: Did you mean "policy"?'),
        ('operator { capabilitys = ["deny"] }', 'Did you mean "capabilities"?'),
        ('node { polici = "read"\n policy = "read" }', "dev.hcl:1,8: Invalid or duplicate"),
        ('{"node_pool": {"a": {"plicy": "deny"}}}', "dev.hcl:1,22: Invalid or duplicate"),
        (
            'namespace "x" { variables { path "a" { capabilites = ["deny"] } } }',
            'Did you mean "capabilities"?',
        ),
        (
            'namespace "x" { denied = true }',
            "Valid keys: policy, capabilities, variables, kv, service, runs.",
        ),
    ],
)
def test_new_policies_reject_unknown_names(text: str, words: str) -> None:
    assert words in parse_errors(text)


def test_each_error_has_its_own_position() -> None:
    text = """namespace "shop" {
  policy       = "raed"
  capabilities = ["read-job", "submit-jobs"]
}
nodes { policy = "read" }
quota { policy = "reed" }
"""
    assert re.findall(r"^dev.hcl:(\d+,\d+): .*: (.*)$", parse_errors(text), re.MULTILINE) == [
        ("2,18", 'Did you mean "read"?'),
        ("3,31", 'Did you mean "submit-job"?'),
        ("5,1", 'Did you mean "node"?'),
        ("6,18", 'Did you mean "read"?'),
    ]
    with pytest.raises(InvalidRequestError, match="rules:2,18: Invalid namespace policy"):
        parse_rules(text)


@given(text=st.text(alphabet='namespcolicy "{}[]=*\n\\$%', max_size=60))
def test_arbitrary_text_never_crashes_the_parser(text: str) -> None:
    try:
        check_rules(text)
    except HclError, InvalidRequestError:
        with contextlib.suppress(InvalidRequestError):
            parse_rules(text)
    else:
        parse_rules(text)


@pytest.mark.parametrize(
    "text",
    [
        'namespace "x" {{ capabilities = [{}] }}'.format('"raed-job",' * 20_000),
        'namespace "x" {{ {} }}'.format("polcy = 1, " * 20_000),
    ],
)
def test_many_errors_produce_a_short_message(text: str) -> None:
    assert parse_errors(text).count("Did you mean") == MAX_SHOWN
    assert len(parse_errors(text)) < 50_000


@given(glob=st.text("ab*", max_size=9), name=st.text("ab", max_size=9))
def test_an_asterisk_stands_for_any_text(glob: str, name: str) -> None:
    pattern = "".join(".*" if char == "*" else char for char in glob)
    assert glob_matches(glob, name) is (re.fullmatch(pattern, name) is not None)


NAMES = ["a", "ab", "b", "a-b", "*", "a*", "*b", "a*b"]
LEVELS = ["", *NAMESPACE_POLICIES]
CAPABILITIES = ["deny", "read-job", "submit-job", "alloc-exec", "host-volume-read"]
RULE = st.tuples(
    st.sampled_from(NAMES),
    st.sampled_from(LEVELS),
    st.lists(st.sampled_from(CAPABILITIES), max_size=2),
)


@settings(max_examples=40)
@given(policies=st.lists(st.lists(RULE, min_size=1, max_size=4), min_size=1, max_size=3))
def test_random_policies_match_a_reference_implementation(
    policies: list[list[tuple[str, str, list[str]]]],
) -> None:
    texts = [
        "\n".join(
            f'namespace "{name}" {{ policy = "{level}", capabilities = {json.dumps(explicit)} }}'
            for name, level, explicit in rules
        )
        for rules in policies
    ]
    permissions = CompiledRights([parse_rules(text) for text in texts])
    for name in ("a", "ab", "b", "a-b", "c"):
        granted = reference_capabilities([rule for rules in policies for rule in rules], name)
        assert permissions.sees_namespace(name) is bool(granted)
        for capability in CAPABILITIES[1:]:
            assert permissions.allows(f"namespace:{capability}", name) is (capability in granted)


def reference_capabilities(rules: list[tuple[str, str, list[str]]], name: str) -> set[str]:
    """An exact match wins, then the glob with the most literal characters, then the first glob."""
    matching = sorted({rule[0] for rule in rules if glob_matches(rule[0], name)})
    best = max(matching, key=lambda n: (n == name, len(n.replace("*", ""))), default=None)
    granted: set[str] = set()
    for glob, level, explicit in rules:
        if glob == best:
            granted |= {*explicit, *NAMESPACE_POLICIES.get(level, ())}
    return set() if "deny" in granted else granted
