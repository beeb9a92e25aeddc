from hypothesis import given
from hypothesis import strategies as st

from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.server.workloads.evaluations.blocked_evals import BlockedEvals


def blocked(job: str, classes: dict[str, bool] | None = None, **kwargs: object) -> Evaluation:
    return Evaluation(
        id=f"eval-{job}",
        namespace="default",
        job_id=job,
        type="service",
        status="blocked",
        class_eligibility=classes,
        snapshot_index=10,
        **kwargs,  # type: ignore[arg-type]
    )


def parked(*evaluations: Evaluation) -> BlockedEvals:
    evals = BlockedEvals()
    evals.set_enabled(True)
    for evaluation in evaluations:
        assert evals.block(evaluation) is None
    return evals


def jobs(evaluations: list[Evaluation]) -> list[str]:
    return [e.job_id for e in evaluations]


def test_only_capacity_in_an_eligible_class_unblocks() -> None:
    waiting = parked(blocked("a", {"big": True}), blocked("b", {"big": False}))
    assert jobs(waiting.unblock("big", 11)) == ["a"]
    assert len(waiting) == 1


def test_new_class_unblocks() -> None:
    assert jobs(parked(blocked("a", {"big": False})).unblock("new", 11)) == ["a"]


def test_escaped_constraints_unblock_on_any_capacity() -> None:
    waiting = parked(blocked("a", {"big": False}, escaped_computed_class=True))
    assert jobs(waiting.unblock("big", 11)) == ["a"]


def test_capacity_freed_between_snapshot_and_blocking_is_not_missed() -> None:
    waiting = parked()
    waiting.unblock("big", 12)
    late = blocked("a", {"big": True})
    assert waiting.block(late) is late


def test_capacity_older_than_the_snapshot_does_not_wake() -> None:
    waiting = parked()
    waiting.unblock("big", 9)
    assert waiting.block(blocked("a", {"big": True})) is None


def test_a_job_has_one_blocked_evaluation_and_an_untracked_one_is_forgotten() -> None:
    waiting = parked(blocked("a"), blocked("a"))
    assert len(waiting) == 1
    waiting.untrack("default", "a")
    assert waiting.unblock("any", 20) == []


def test_plan_conflicts_are_unblocked_separately() -> None:
    waiting = parked(blocked("a", triggered_by="max-plan-attempts"), blocked("b"))
    assert jobs(waiting.unblock_failed()) == ["a"]


classes = st.sampled_from(["c1", "c2", "c3", "c4"])
blocked_eval_lists = st.lists(
    st.tuples(
        st.dictionaries(classes, st.booleans()),
        st.booleans(),
        st.sampled_from(["", "", "", "q1", "q2"]),
    ),
    max_size=20,
)


def by_node(eligible: dict[str, bool], *, escaped: bool, quota: str, name: str) -> bool:
    """Whether capacity in this class may help. An evaluation blocked only by quota has no classes."""
    return escaped or ((not quota or bool(eligible)) and eligible.get(name, True))


@given(waiting=blocked_eval_lists, changes=st.lists(st.tuples(st.booleans(), classes), max_size=6))
def test_change_unblocks_exactly_the_evaluations_it_may_help(
    waiting: list[tuple[dict[str, bool], bool, str]], changes: list[tuple[bool, str]]
) -> None:
    blocked = BlockedEvals()
    blocked.set_enabled(True)
    blocked_by_id = {}
    for number, (eligible, escaped, quota) in enumerate(waiting):
        evaluation = Evaluation(
            id=f"e{number}",
            job_id=f"job-{number}",
            status="blocked",
            snapshot_index=10,
            class_eligibility=eligible,
            escaped_computed_class=escaped,
            quota_limit_reached=quota,
        )
        assert blocked.block(evaluation) is None
        blocked_by_id[evaluation.id] = (eligible, escaped, quota)
    for index, (is_quota, name) in enumerate(changes, 11):
        if is_quota:
            woken = blocked.unblock_quota("q1", index)
            unblocked = {
                eval_id for eval_id, (_, _, quota) in blocked_by_id.items() if quota == "q1"
            }
        else:
            woken = blocked.unblock(name, index)
            unblocked = {
                eval_id
                for eval_id, (eligible, escaped, quota) in blocked_by_id.items()
                if by_node(eligible, escaped=escaped, quota=quota, name=name)
            }
        assert {unblocked.id for unblocked in woken} == unblocked
        for evaluation in unblocked:
            del blocked_by_id[evaluation]
    assert len(blocked) == len(blocked_by_id)


@given(waiting=blocked_eval_lists, name=classes)
def test_changes_before_blocking_are_not_missed(
    waiting: list[tuple[dict[str, bool], bool, str]], name: str
) -> None:
    blocked = BlockedEvals()
    blocked.set_enabled(True)
    blocked.unblock(name, 20)
    blocked.unblock_quota("q1", 20)
    for number, (eligible, escaped, quota) in enumerate(waiting):
        evaluation = Evaluation(
            id=f"e{number}",
            job_id=f"job-{number}",
            snapshot_index=10,
            class_eligibility=eligible,
            escaped_computed_class=escaped,
            quota_limit_reached=quota,
        )
        unblocked = quota == "q1" or by_node(eligible, escaped=escaped, quota=quota, name=name)
        assert (blocked.block(evaluation) is evaluation) == unblocked


def test_rule_change_unblocks_everything() -> None:
    blocked = BlockedEvals()
    blocked.set_enabled(True)
    blocked.block(
        Evaluation(id="e", job_id="j", snapshot_index=10, class_eligibility={"c1": False})
    )
    assert [e.id for e in blocked.unblock_all(12)] == ["e"]
    late = Evaluation(id="f", job_id="j", snapshot_index=11, class_eligibility={"c1": False})
    assert blocked.block(late) is late
