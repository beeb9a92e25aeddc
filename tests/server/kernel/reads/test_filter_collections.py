"""`any`, `all` and mismatched comparisons, checked against a simple reference evaluator."""

import contextlib
import re
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.models.base import Wire
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.job import Constraint, Job, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.reads.filter_expression import MAX_DEPTH, parse
from nomadpy.server.kernel.reads.filter_values import MAX_WORK
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.state.engine.ordered import SortedKeys, Span

JOB = Job(
    id="web",
    datacenters=["dc1", "dc2"],
    meta={"a": "b", "team": "x"},
    priority=50,
    task_groups=[
        TaskGroup(name="g", count=2, tasks=[Task(name="t", driver="docker", env={"K": "v"})]),
        TaskGroup(name="h", count=1, constraints=[Constraint(operand="=")]),
    ],
)


@pytest.mark.parametrize(
    "text",
    [
        'any Datacenters as d { d == "dc2" }',
        "any Datacenters as d{d==dc2}",
        'not all Datacenters as d { d == "dc2" }',
        "all Datacenters as d { d matches `^dc` }",
        "any Datacenters as i, d { i == 1 and d == dc2 }",
        'any Meta as k, v { k == "a" and v == "b" }',
        "any Meta as k { k == team }",
        "any Meta as _, v { v == x }",
        "any Meta as k, _ { k == a }",
        "all Datacenters as _ { ID == web }",
        "any TaskGroups as g { g.Count == 2 and any g.Tasks as t { t.Driver == docker and g.Name == g } }",
        "any TaskGroups as g { any g.Tasks as g { g.Name == t } }",
        "any TaskGroups as g { any g.Tasks as t { any t.Env as k, v { k == K and v == v } } }",
        "all Constraints as c { c.Operand == nothing }",
        "not any Constraints as c { c.Operand == nothing }",
        "all Meta.none as c { c == nothing }",
        "not (any Datacenters as d { d == dc3 }) and Type != x",
        '"/Meta/team" == x',
        "SubmitTime == 0",
    ],
)
def test_expression_matches(text: str) -> None:
    assert parse(text)(JOB)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("Datacenters == dc1", 'Datacenters is a list, which does not support `==`; use `"dc1" in Dat'),
        ("Datacenters != dc1", "Datacenters is a list"),
        ("Constraints == dc1", "Constraints is a list"),
        ("TaskGroups == g", "use `any TaskGroups as x { x.NAME =="),
        ("g in TaskGroups", "TaskGroups is a list of objects"),
        ("Meta == b", '`Meta["KEY"] == "b"`'),
        ("Meta matches b", "Meta is a map, which does not support `matches`"),
        ("Periodic == x", "Periodic is an object"),
        ("TaskGroups.0 == x", "one of its fields, as in `TaskGroups.0.NAME`"),
        ("Priority == high", 'Priority is a number, but "high" is not'),
        ("Stop == maybe", 'Stop is a boolean, but "maybe" is not'),
        ("5 in Priority", "`Priority == NUMBER`"),
        ("Priority is empty", "Priority is a number"),
        ("any ID as x { x == w }", "ID is text, which does not support `any`"),
        ("any Priority as x { x == w }", "Priority is a number"),
        ("TaskGroups.Name == g", "test each item with `any LIST as x { x.Name"),
        ("ID.Name == g", 'there is no "Name" in text'),
        ("any Datacenters as d { d.Name == g }", 'd.Name: there is no "Name" in text'),
        ("any TaskGroups as g { g.None == g }", 'at part 1: couldn\'t find key: struct field with name "None"'),
    ],
)  # fmt: skip
def test_mismatched_comparison_suggests_a_valid_one(text: str, message: str) -> None:
    with pytest.raises(InvalidRequestError, match=re.escape(message)) as caught:
        parse(text)(JOB)
    assert caught.value.status == 400


@pytest.mark.parametrize(
    "text",
    [
        "any Datacenters as { d == x }",
        "any Datacenters as d d == x",
        "any Datacenters as d { d == x",
        "any Datacenters as d { }",
        "any Datacenters as d, d { d == x }",
        "any Datacenters as d, e, f { d == x }",
        'any Datacenters as "d" { d == x }',
        "any Datacenters as 1 { d == x }",
        "any X as x { " * (MAX_DEPTH + 1) + "x == 1" + "}" * (MAX_DEPTH + 1),
        "} any",
    ],
)
def test_incomplete_expression_is_rejected(text: str) -> None:
    with pytest.raises(InvalidRequestError) as caught:
        parse(text)
    assert caught.value.status == 400


def test_fields_may_be_named_any_and_all() -> None:
    assert parse("Meta.any == x and any == `as`")({"Meta": {"any": "x"}, "any": "as"})


def test_long_nested_lists_are_rejected_early() -> None:
    job = Job(datacenters=["dc"] * 1000)
    nested = "any Datacenters as a { any Datacenters as b { any Datacenters as c { c == x } } }"
    with pytest.raises(InvalidRequestError, match=f"more than {MAX_WORK:,} comparisons"):
        parse(nested)(job)
    with pytest.raises(InvalidRequestError, match="comparisons"):
        parse("any Datacenters as a { x in Datacenters }")(Job(datacenters=["dc"] * 100_000))
    assert not parse("any Datacenters as a { a == x }")(job)
    assert not parse("x in Datacenters")(Job(datacenters=["dc"] * 1_000_000))


def test_a_list_pauses_after_some_comparisons() -> None:
    jobs = Span(SortedKeys.of(range(60)), lambda at: Job(id=f"{at}", datacenters=["dc"] * 1000))
    options = QueryOptions(filter="any Datacenters as d { d == x }")
    listing = Listing(jobs, options, token=lambda job: job.id, row=lambda job: job)
    assert 8 <= sum(1 for _ in listing.steps()) <= 12


def test_expensive_match_is_offloaded() -> None:
    texts = {"long": "a" * 5_000, "match": "a" * 5_000 + "x", "short": "a"}
    jobs = Span(SortedKeys.of(texts), lambda name: Job(id=name, meta={"text": texts[name]}))
    options = QueryOptions(filter='Meta.text matches "a[ab]{999}x"')
    listing = Listing(jobs, options, token=lambda job: job.id, row=lambda job: job.id)
    assert len([work() for work in listing.steps() if work]) == 2
    assert listing.rows == ["match"]


def test_a_list_pauses_after_some_short_matches() -> None:
    jobs = Span(SortedKeys.of(range(60)), lambda at: Job(id="a" * 150))
    options = QueryOptions(filter='ID matches "a[ab]{999}x"')
    listing = Listing(jobs, options, token=lambda job: job.id, row=lambda job: job)
    assert list(listing.steps()) == [None] * 59


def test_regular_expressions_beyond_their_limits_are_rejected_before_they_run() -> None:
    with pytest.raises(InvalidRequestError, match="1,000,000,000 steps"):
        parse(r"Meta.text matches `\pL{17}`")(Job(meta={"text": "a" * 100_000}))
    with pytest.raises(InvalidRequestError, match="instructions in total"):
        parse(" or ".join(rf"ID matches `\pL{{30}}{number}`" for number in range(100)))


def test_nil_is_an_absent_object_or_key() -> None:
    assert parse("Periodic is nil and Meta.other is nil and TaskGroups.0 is not nil")(JOB)
    assert not parse("Meta.team is nil or Priority is nil")(JOB)


# -- comparison with a reference evaluator ---------------------------------------------------------


class Item(Wire, frozen=True, kw_only=True):
    name: str = ""
    size: int = 0
    on: bool = False
    words: list[str] | None = None
    labels: dict[str, str] | None = None
    parts: list[Item] | None = None
    whole: Item | None = None


class ComparisonError(Exception):
    """The comparison is an error."""


WORDS = ("a", "b", "1", "true")
FIELDS = ("Name", "Size", "On", "Words", "Labels", "Parts", "Whole")
EMPTY: dict[str, Any] = {"Words": [], "Parts": [], "Labels": {}}
MISSING = object()


def item_strategy(depth: int = 2) -> st.SearchStrategy[Item]:
    words = st.sampled_from(WORDS)
    return st.builds(
        Item,
        name=words,
        size=st.integers(0, 2),
        on=st.booleans(),
        words=st.none() | st.lists(words, max_size=3),
        labels=st.none() | st.dictionaries(words, words, max_size=2),
        parts=st.none() | st.lists(item_strategy(depth - 1), max_size=2) if depth else st.none(),
        whole=st.none() | item_strategy(depth - 1) if depth else st.none(),
    )


@st.composite
def expressions(draw: Any, names: tuple[str, ...] = (), depth: int = 3) -> tuple[Any, ...]:
    """A tree: (operator, ...)."""
    kind = draw(st.sampled_from(["match"] * 3 + ["not", "and", "or", "any", "all"] * bool(depth)))
    if kind == "not":
        return kind, draw(expressions(names, depth - 1))
    if kind in ("and", "or"):
        return kind, draw(expressions(names, depth - 1)), draw(expressions(names, depth - 1))
    first = draw(st.sampled_from([*FIELDS, *names, *names]))
    extra = draw(st.lists(st.sampled_from([*FIELDS, "a", "0"]), max_size=1))
    path = (first, *extra)
    if kind == "match":
        operator = draw(st.sampled_from(["==", "in", "matches", "is empty"]))
        return operator, path, draw(st.sampled_from(WORDS))
    new = tuple(draw(st.lists(st.sampled_from(["x", "y", "_"]), min_size=1, max_size=2)))
    if len(new) == 2 and new[0] == new[1]:
        new = ("x", "_")
    inside = tuple({*names, *new} - {"_"})
    return kind, path, new, draw(expressions(tuple(sorted(inside)), depth - 1))


def to_expression(tree: tuple[Any, ...]) -> str:
    operator, *rest = tree
    if operator == "not":
        return f"not ({to_expression(rest[0])})"
    if operator in ("and", "or"):
        return f"({to_expression(rest[0])} {operator} {to_expression(rest[1])})"
    path = ".".join(rest[0])
    if operator in ("any", "all"):
        return f"{operator} {path} as {', '.join(rest[1])} {{ {to_expression(rest[2])} }}"
    if operator == "in":
        return f"`{rest[1]}` in {path}"
    return f"{path} {operator}" + ("" if operator == "is empty" else f" `{rest[1]}`")


def reference_result(tree: tuple[Any, ...], known: dict[str, Any]) -> bool:
    """known: the fields of the object as plain values, and the names of `any` and `all`."""
    operator, *rest = tree
    if operator == "not":
        return not reference_result(rest[0], known)
    if operator == "and":
        return reference_result(rest[0], known) and reference_result(rest[1], known)
    if operator == "or":
        return reference_result(rest[0], known) or reference_result(rest[1], known)
    value: Any = known
    for name in rest[0]:
        value = step(value, name)
    if value is None:
        value = Item
    if operator in ("any", "all"):
        return collection(operator, value, rest[1], rest[2], known)
    text = rest[1]
    if operator == "is empty":
        if isinstance(value, int):
            raise ComparisonError
        return value in ("", [], {}, MISSING, Item)
    if value is MISSING:
        return False
    if operator == "in":
        if not isinstance(value, (str, list, dict)) or is_object(value):
            raise ComparisonError
        if isinstance(value, list) and value and isinstance(value[0], dict):
            raise ComparisonError
        return text in value
    if isinstance(value, str):
        return value == text if operator == "==" else re.search(text, value) is not None
    if operator == "==" and isinstance(value, bool) and text in ("true", "1"):
        return value
    if operator == "==" and isinstance(value, int) and not isinstance(value, bool) and text == "1":
        return value == 1
    raise ComparisonError


def collection(
    operator: str, value: Any, names: tuple[str, ...], inner: Any, known: dict[str, Any]
) -> bool:
    if value is MISSING:
        return operator == "all"
    if not isinstance(value, (list, dict)) or is_object(value):
        raise ComparisonError
    pairs = list(value.items() if isinstance(value, dict) else enumerate(value))
    for key, item in pairs:
        single = key if isinstance(value, dict) else item
        new = zip(names, (key, item) if len(names) == 2 else (single,), strict=True)
        result = reference_result(
            inner, {**known, **{name: bound for name, bound in new if name != "_"}}
        )
        if result == (operator == "any"):
            return result
    return operator == "all"


def step(value: Any, name: str) -> Any:
    if value is None or value is MISSING:
        return MISSING
    if isinstance(value, list) and name == "0":
        return value[0] if value else MISSING
    if not isinstance(value, dict) or (is_object(value) and name not in value):
        raise ComparisonError
    child = value.get(name, MISSING)
    return EMPTY.get(name) if child is None else child


def is_object(value: Any) -> bool:
    return isinstance(value, dict) and "Whole" in value


@given(expressions(), item_strategy())
def test_every_expression_matches_the_reference_evaluator(
    tree: tuple[Any, ...], item: Item
) -> None:
    try:
        expected: bool | None = reference_result(tree, msgspec.to_builtins(item))
    except ComparisonError:
        expected = None
    try:
        actual: bool | None = parse(to_expression(tree))(item)
    except InvalidRequestError:
        actual = None
    assert actual is expected, to_expression(tree)


@given(st.text("anylxsd {}(),_.=\"`'and or not Meta as", max_size=80))
def test_any_text_of_these_characters_parses_or_is_rejected(text: str) -> None:
    with contextlib.suppress(InvalidRequestError):
        assert parse(text)(JOB) in (True, False)
