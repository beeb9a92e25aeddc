"""Progressive filling: nothing is granted twice, nothing that fits is left over, and shares follow weights."""

from hypothesis import given
from hypothesis import strategies as st

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.frameworks.framework import ZERO, Size
from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.offers.drf import Claimant, Room, Usage, dominant_share, fill
from nomadpy.state.engine.store import StateStore

EMPTY = StateStore(SCHEMA).snapshot()


def sizes(minimum: int, maximum: int) -> st.SearchStrategy[Size]:
    return st.builds(Size, *[st.integers(minimum, maximum)] * 3)


def claimant(number: int, unit: Size, weight: float = 1) -> Claimant:
    return Claimant(owner=("team", str(number)), role="team", unit=unit, weight=weight)


@given(st.lists(sizes(0, 2000), max_size=4), st.lists(sizes(20, 900), max_size=4), sizes(0, 500))
def test_grants_stay_within_unreserved_capacity_and_leave_none_for_another_task(
    free: list[Size], units: list[Size], reserved: Size
) -> None:
    capacities = [Room(Node(id=str(n)), size, {"other": reserved}) for n, size in enumerate(free)]
    grants = fill(
        [claimant(n, unit) for n, unit in enumerate(units)],
        capacities,
        Usage(EMPTY, Size(8000, 8000, 8000), {}),
    )
    for number, size in enumerate(free):
        remaining = size.less(reserved)
        for (_, node_id), granted in grants.items():
            remaining = remaining.plus(granted, -1) if node_id == str(number) else remaining
        assert remaining.covers(ZERO)
        assert not any(remaining.covers(unit) for unit in units)


@given(st.lists(st.tuples(sizes(20, 30), st.integers(1, 5)), min_size=2, max_size=4))
def test_dominant_shares_per_weight_differ_by_less_than_a_percent(
    requested: list[tuple[Size, int]],
) -> None:
    total = Size(10_000, 10_000, 10_000)
    claimants = [claimant(n, *demand) for n, demand in enumerate(requested)]
    grants = fill(claimants, [Room(Node(id="n"), total)], Usage(EMPTY, total, {}))
    shares = [
        dominant_share(grants[claimant.owner, "n"], total) / claimant.weight
        for claimant in claimants
    ]
    assert max(shares) - min(shares) < 0.01
