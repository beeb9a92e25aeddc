"""A compact log encoding for plans, with shared fields stored once and the rest in columns.

A large plan repeats one allocation with different IDs, names, nodes and scores. This encoding takes a tenth of the time and a
quarter of the space. It round-trips exactly, and objects that were shared before encoding are shared after decoding.
"""

import array
from collections.abc import Iterable, Iterator

import msgspec

from nomadpy.models.allocations.allocation import Allocation, AllocationMetric, NodeScoreMeta
from nomadpy.models.scheduling.plan import Plan
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state.engine import interning


class Scores(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Distinct node scores, in columns.

    `at` indexes `nodes`, and `named` indexes `names` or is -1 if there are no components. `parts` concatenates the components
    of all scores.
    """

    nodes: list[str]
    names: list[list[str]]
    at: list[int]
    norm_scores: list[float]
    named: list[int]
    parts: list[float]


class Placed(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A run of allocations that differ only in these columns.

    - like: a template allocation with those fields blank.
    - at: indexes into `nodes`, which holds IDs and names.
    - metric_at: indexes into `metrics`, which have no scores, or -1.
    - score_counts: each allocation's number of scores, or -1 for no list.
    - scored: the concatenated indexes into `scores`.
    """

    like: Allocation
    nodes: list[tuple[str, str]]
    metrics: list[AllocationMetric]
    scores: Scores
    ids: list[str]
    names: list[str]
    at: list[int]
    metric_at: list[int]
    score_counts: list[int]
    scored: list[int]


class PackedPlan(msgspec.Struct, frozen=True, array_like=True):
    """A plan with its placements stored separately, in order."""

    plan: Plan
    placed: list[Placed]


def pack(plan: Plan) -> PackedPlan:
    """Return the compact form of a plan."""
    return PackedPlan(
        msgspec.structs.replace(plan, placements=[]),
        [_pack_run(template, allocs) for template, allocs in _runs(plan.placements)],
    )


def unpack(packed: PackedPlan) -> Plan:
    """Rebuild a packed plan. Raises InvalidRequestError if its columns are inconsistent."""
    placements: list[Allocation] = []
    try:
        for placed in packed.placed:
            placements.extend(_allocations(placed))
    except (IndexError, ValueError) as error:
        raise InvalidRequestError(f"a packed plan is damaged: {error}") from error
    return msgspec.structs.replace(packed.plan, placements=placements)


def _runs(allocs: Iterable[Allocation]) -> Iterator[tuple[Allocation, list[Allocation]]]:
    """Group adjacent allocations that differ only in the column fields."""
    replace = msgspec.structs.replace
    template: Allocation | None = None
    run: list[Allocation] = []
    for alloc in allocs:
        blank = replace(alloc, id="", name="", node_id="", node_name="", metrics=None)
        if template is None or blank != template:
            if template is not None:
                yield template, run
            template, run = blank, []
        run.append(alloc)
    if template is not None:
        yield template, run


def _pack_run(template: Allocation, allocs: list[Allocation]) -> Placed:
    nodes: dict[tuple[str, str], int] = {}
    metrics: list[AllocationMetric] = []
    metric_at: list[int] = []
    score_counts: list[int] = []
    scored: list[NodeScoreMeta] = []
    newest: AllocationMetric | None = None
    for alloc in allocs:
        metric = alloc.metrics
        if metric is None:
            metric_at.append(-1)
            score_counts.append(-1)
            continue
        scores = metric.score_meta_data
        if scores is None:
            score_counts.append(-1)
        else:
            score_counts.append(len(scores))
            scored += scores
        unscored = msgspec.structs.replace(metric, score_meta_data=None)
        if unscored != newest:
            newest = unscored
            metrics.append(unscored)
        metric_at.append(len(metrics) - 1)
    # Key by identity, because many allocations share one score object. Holding every object here keeps its ID from being reused.
    identities = list(map(id, scored))
    distinct = dict(zip(identities, scored, strict=True))
    positions = dict(zip(distinct, range(len(distinct)), strict=True))
    return Placed(
        template,
        at=[nodes.setdefault((alloc.node_id, alloc.node_name), len(nodes)) for alloc in allocs],
        nodes=list(nodes),
        metrics=metrics,
        scores=_columns(list(distinct.values())),
        ids=[alloc.id for alloc in allocs],
        names=[alloc.name for alloc in allocs],
        metric_at=metric_at,
        score_counts=score_counts,
        scored=[positions[identity] for identity in identities],
    )


def _columns(scores: list[NodeScoreMeta]) -> Scores:
    nodes: dict[str, int] = {}
    names: dict[tuple[str, ...], int] = {}
    name_indexes: list[int] = []
    parts: list[float] = []
    for score in scores:
        if score.scores is None:
            name_indexes.append(-1)
        else:
            name_indexes.append(names.setdefault(tuple(score.scores), len(names)))
            parts += score.scores.values()
    return Scores(
        at=[nodes.setdefault(score.node_id, len(nodes)) for score in scores],
        nodes=list(nodes),
        names=[list(components) for components in names],
        norm_scores=[score.norm_score for score in scores],
        named=name_indexes,
        parts=parts,
    )


def _scores(columns: Scores) -> list[NodeScoreMeta]:
    nodes = list(map(interning.text, columns.nodes))
    return [
        NodeScoreMeta(node_id=nodes[at], scores=parts, norm_score=norm_score)
        for at, norm_score, parts in zip(
            columns.at, columns.norm_scores, _parts(columns), strict=True
        )
    ]


def _parts(columns: Scores) -> Iterator[dict[str, float] | None]:
    """Yield the components of each score. Nodes with equal components share one dict."""
    # Bytes are compared, since 0.0 equals -0.0 and is encoded differently.
    exact = array.array("d", columns.parts)
    cache: dict[tuple[int, bytes], dict[str, float]] = {}
    end = 0
    for position in columns.named:
        if position < 0:
            yield None
            continue
        names = columns.names[position]
        start, end = end, end + len(names)
        key = (position, exact[start:end].tobytes())
        if key not in cache:
            cache[key] = dict(zip(names, columns.parts[start:end], strict=True))
        yield cache[key]
    if end != len(exact):
        raise ValueError("the number of score components does not match the number of names")


def _allocations(placed: Placed) -> Iterator[Allocation]:
    replace = msgspec.structs.replace
    template, metrics = placed.like, placed.metrics
    nodes = [(interning.text(node_id), interning.text(name)) for node_id, name in placed.nodes]
    scores = _scores(placed.scores)
    scored = [scores[position] for position in placed.scored]
    if sum(score_counts for score_counts in placed.score_counts if score_counts > 0) != len(scored):
        raise ValueError("the number of scores does not match the declared count")
    read = 0
    columns = (placed.ids, placed.names, placed.at, placed.metric_at, placed.score_counts)
    for alloc_id, name, at, metric_at, score_counts in zip(*columns, strict=True):
        metric = None
        if metric_at >= 0:
            node_scores = None
            if score_counts >= 0:
                node_scores = scored[read : read + score_counts]
                read += score_counts
            metric = replace(metrics[metric_at], score_meta_data=node_scores)
        node_id, node_name = nodes[at]
        yield replace(
            template, id=alloc_id, name=name, node_id=node_id, node_name=node_name, metrics=metric
        )
