"""Which names a rule covers, which of several rules applies, and what a task gets without one."""

import itertools
from fnmatch import fnmatchcase

import pytest

from nomadpy.acl.compiled import (
    CompiledRights,
    KeyRules,
    compile_rights,
    glob_matches,
    runs_place,
    service_place,
)
from nomadpy.acl.permissions import NOTHING
from nomadpy.acl.policy import parse_rules
from nomadpy.acl.workload import Workload, WorkloadRights
from nomadpy.models.access.acl import JobACL

TASK = Workload("dev", "j", "g", "t")
DENIED = 'policy = "deny"'


def rights(*blocks, namespace="dev"):
    return compile_rights(parse_rules(f'namespace "{namespace}" {{\n{text}\n}}') for text in blocks)


def path_rule(block, path, capability):
    return f'{block} {{\n path "{path}" {{ capabilities = ["{capability}"] }}\n}}'


def words(letters, length):
    return [
        "".join(w) for size in range(length + 1) for w in itertools.product(letters, repeat=size)
    ]


def test_globs_match_as_in_the_shell():
    for glob, name in itertools.product(words("ab*", 5), words("ab", 4)):
        assert glob_matches(glob, name) is fnmatchcase(name, glob), (glob, name)


@pytest.mark.parametrize(
    ("paths", "default", "some", "tree"),
    [
        ("", False, False, False),
        ("", True, True, True),
        ("+a/*", False, True, True),
        ("+a/", False, True, False),
        ("+b/*", False, True, False),
        ("-*", True, False, False),
        ("-b/*", True, True, True),
        ("-a", True, True, True),
        ("-a*", True, True, False),
        ("+a/* -*", False, True, True),
        ("+* +a/* -a*", False, True, True),
        ("+* -a*", False, True, False),
        ("+a/* -a/b*", False, True, False),
        ("+a/* -a/", False, True, False),
    ],
)
def test_a_tree_is_writable_only_if_every_key_in_it_is(paths, default, some, tree):
    keys = KeyRules()
    keys.add("other", "*", ["deny" if default else "write"])
    for path in paths.split():
        keys.add("dev", path[1:], ["write" if path[0] == "+" else "read"])
    assert keys.allows_some("dev", "write", default=default) is some
    assert keys.allows_tree("dev", "a/", "write", default=default) is tree


@pytest.mark.parametrize(
    ("blocks", "can_write", "writes_some", "is_denied"),
    [
        (['policy = "read"'], False, False, False),
        (['service "db" { policy = "write" }'], True, True, False),
        (['service "web" { policy = "write" }'], False, True, False),
        (['service "db" { policy = "deny" }'], False, False, True),
        (['service "db" { policy = "write" }', DENIED], False, False, True),
    ],
)
def test_a_service_needs_its_own_rule_and_no_denial(blocks, can_write, writes_some, is_denied):
    token, place = rights(*blocks), service_place("dev", "DB")
    assert token.allows("service:write", place) is can_write
    assert token.allows("service:write-some", "dev") is writes_some
    assert not token.allows("service:write-some", "other")
    assert WorkloadRights(TASK, token).denies_service(place) is is_denied
    assert not WorkloadRights(TASK, NOTHING).denies_service(place)


@pytest.mark.parametrize(
    ("blocks", "levels", "reads_some"),
    [
        (['runs "j" { policy = "read" }'], ["read"], True),
        (['runs "j" { policy = "write" }'], ["read", "write"], True),
        (['runs "other" { policy = "write" }'], [], True),
        (['runs "j" { policy = "write" }', DENIED], [], True),
        (['policy = "read"'], [], False),
    ],
)
def test_runs_need_their_own_rule_and_no_denial(blocks, levels, reads_some):
    token, place = rights(*blocks), runs_place("dev", "j")
    assert [name for name in ("read", "write") if token.allows(f"runs:{name}", place)] == levels
    assert token.allows("runs:some") is reads_some


@pytest.mark.parametrize(("capability", "lists"), [("list", True), ("read", True), ("deny", False)])
def test_variables_are_listed_only_in_the_namespace_of_a_rule(capability, lists):
    token = rights(path_rule("variables", "a/*", capability))
    assert (token.lists_variables("dev"), token.lists_variables("other")) == (lists, False)
    assert token.allows_variable("dev", "a/b", "list") is lists
    assert not token.allows_variable("dev", "a/b", "write")


@pytest.mark.parametrize("field", ["namespace", "job_id", "group", "task"])
def test_a_bound_policy_applies_only_if_every_field_matches(field):
    exact = {"namespace": "dev", "job_id": "j", "group": "g", "task": "t"}
    assert TASK.has(JobACL(**exact))
    assert not TASK.has(JobACL(**exact | {field: "other"}))
    assert TASK.has(JobACL(**exact | {field: ""})) is (field != "namespace")
    assert not TASK.has(None)


@pytest.mark.parametrize(
    ("suffix", "is_own"),
    [
        *((suffix, True) for suffix in ("", "/j", "/j/g", "/j/g/t", "/j/g/~0123456789ab")),
        *((suffix, False) for suffix in ("/k", "/j/h", "/j/g/u", "/j/h/~0123456789ab")),
    ],
)
def test_a_task_can_read_only_its_own_variables(suffix, is_own):
    task, path = WorkloadRights(TASK, NOTHING), f"nomad/jobs{suffix}"
    assert task.allows_variable("dev", path, "read") is is_own
    assert not task.allows_variable("dev", path, "write")
    assert not task.allows_variable("other", path, "read")


@pytest.mark.parametrize("has_policy", [False, True])
@pytest.mark.parametrize("namespace", ["dev", "other"])
def test_a_task_needs_a_policy_outside_its_namespace(namespace, has_policy):
    blocks = path_rule("kv", "*", "write"), path_rule("variables", "*", "read")
    task = WorkloadRights(TASK, rights(*blocks, namespace=namespace) if has_policy else NOTHING)
    decisions = {
        task.lists_variables(namespace),
        task.allows_key(namespace, "k", "write"),
        task.allows_some_key(namespace, "write"),
        task.allows_key_tree(namespace, "k", "write"),
    }
    assert decisions == {has_policy or namespace == "dev"}
    assert task.is_granted_key(namespace, "k", "write") is has_policy
    assert task.allows_variable(namespace, "a", "read") is has_policy


def test_a_denied_namespace_keeps_only_the_paths_that_the_denying_block_grants() -> None:
    paths = 'variables { path "PATH" { capabilities = ["read"] } }\nkv { path "PATH" { capabilities = ["read"] } }'
    everywhere = f'namespace "*" {{\n{paths.replace("PATH", "*")}\n}}'
    denial = f'namespace "prod" {{\npolicy = "deny"\n{paths.replace("PATH", "public")}\n}}'
    rights = CompiledRights([parse_rules(everywhere), parse_rules(denial)])
    for allows in (rights.allows_variable, rights.allows_key):
        assert allows("dev", "secret", "read")
        assert allows("prod", "public", "read")
        assert not allows("prod", "secret", "read")
    assert not rights.allows_key_tree("prod", "", "read")


def test_denying_a_tasks_namespace_ends_its_default_access_to_keys() -> None:
    task = Workload("prod", "web", "g", "t")
    assert WorkloadRights(task, CompiledRights([])).allows_key("prod", "a", "write")
    denial = parse_rules('namespace "prod" { policy = "deny" }')
    rights = WorkloadRights(task, CompiledRights([denial]))
    assert not rights.allows_key("prod", "a", "write")
    assert not rights.allows_some_key("prod", "read")
    assert not rights.allows_key_tree("prod", "", "write")
    assert rights.allows_variable("prod", "nomad/jobs/web", "read")
