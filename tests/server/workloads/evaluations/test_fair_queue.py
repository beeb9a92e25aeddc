"""Fair queuing: no starvation, weighted namespaces, and priority then age within a namespace."""

from hypothesis import given
from hypothesis import strategies as st

from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.server.workloads.evaluations.eval_broker import EvalBroker
from nomadpy.server.workloads.evaluations.eval_order import FairQueue, weighted

KINDS = ["service", "batch"]


def evaluation(
    number: int,
    *,
    namespace: str = "default",
    job: str = "",
    priority: int = 50,
    kind: str = "service",
) -> Evaluation:
    return Evaluation(
        id=f"{namespace}-{number:05}",
        namespace=namespace,
        job_id=job or f"job-{number}",
        type=kind,
        priority=priority,
        status="pending",
        create_index=number,
    )


def make_broker(weights: dict[str, float] | None = None, **shares: float) -> EvalBroker:
    share = (lambda namespace: shares.get(namespace, 0.0)) if shares else None
    broker = EvalBroker(cost=weighted(weights or {}, share))
    broker.set_enabled(True)
    return broker


def served(broker: EvalBroker, count: int) -> list[str]:
    """Dequeue and acknowledge `count` evaluations, and return their namespaces."""
    namespaces = []
    for number in range(count):
        dequeued = broker.dequeue(KINDS, f"t{number}", now=0.0)
        if dequeued is None:
            break
        namespaces.append(dequeued.namespace)
        broker.ack(dequeued.id, f"t{number}", now=0.0, now_ns=0)
    return namespaces


def enqueue(broker: EvalBroker, *evaluations: Evaluation) -> None:
    for evaluation in evaluations:
        broker.enqueue(evaluation, now=0.0, now_ns=0)


def test_backlog_does_not_starve_another_namespace() -> None:
    broker = make_broker()
    enqueue(broker, *(evaluation(n, namespace="busy") for n in range(1000)))
    served(broker, 300)
    enqueue(broker, evaluation(5000, namespace="quiet"))
    assert "quiet" in served(broker, 2)


def test_higher_priority_gets_more_turns_but_not_all() -> None:
    broker = make_broker()
    enqueue(broker, *(evaluation(n, namespace="high", priority=100) for n in range(300)))
    enqueue(broker, *(evaluation(n, namespace="low", priority=25) for n in range(300)))
    first = served(broker, 100)
    assert 75 <= first.count("high") <= 85


def test_turns_follow_weights() -> None:
    broker = make_broker({"prod": 4.0})
    for name in ("prod", "test"):
        enqueue(broker, *(evaluation(n, namespace=name) for n in range(300)))
    first = served(broker, 100)
    assert 78 <= first.count("prod") <= 82


def test_smaller_cluster_share_is_served_first() -> None:
    broker = make_broker(rich=0.60, poor=0.05)
    for name in ("rich", "poor"):
        enqueue(broker, *(evaluation(n, namespace=name) for n in range(300)))
    first = served(broker, 100)
    assert first.count("poor") > 85
    assert "rich" in first


def test_without_fairness_order_is_by_priority_and_age() -> None:
    broker = EvalBroker()
    broker.set_enabled(True)
    enqueue(broker, *(evaluation(n, namespace="busy") for n in range(50)))
    enqueue(broker, evaluation(60, namespace="quiet"))
    assert served(broker, 51)[-1] == "quiet"


def test_job_with_many_evaluations_does_not_starve_another() -> None:
    broker = make_broker()
    enqueue(broker, *(evaluation(n, job="busy") for n in range(100)))
    enqueue(broker, evaluation(200, job="quiet"))
    jobs = []
    for number in range(3):
        dequeued = broker.dequeue(KINDS, f"t{number}", now=0.0)
        assert dequeued is not None
        jobs.append(dequeued.job_id)
        broker.ack(dequeued.id, f"t{number}", now=0.0, now_ns=0)
    assert jobs == ["busy", "quiet", "busy"]


namespaces = st.sampled_from(["a", "b", "c", "d"])
arrivals = st.lists(
    st.tuples(namespaces, st.integers(1, 100), st.sampled_from(KINDS)), min_size=1, max_size=80
)


@given(arrived=arrivals, weights=st.dictionaries(namespaces, st.floats(0.1, 10)))
def test_each_evaluation_is_dequeued_once_in_namespace_order(
    arrived: list[tuple[str, int, str]], weights: dict[str, float]
) -> None:
    queue = FairQueue(weighted(weights))
    for age, (namespace, priority, kind) in enumerate(arrived):
        queue.push(kind, namespace, (-priority, age, f"{namespace}-{age}"))
    out = []
    while (popped := queue.pop(KINDS)) is not None:
        out.append(popped)
    assert len(queue) == 0
    assert sorted(out) == sorted(f"{n}-{age}" for age, (n, _, _) in enumerate(arrived))
    for name in "abcd":
        numbers = [int(eval_id.partition("-")[2]) for eval_id in out if eval_id.startswith(name)]
        assert numbers == sorted(numbers, key=lambda age: (-arrived[age][1], age))


@given(
    backlog=st.integers(1, 400),
    before=st.integers(0, 400),
    others=st.integers(1, 6),
)
def test_new_namespace_waits_at_most_one_round(backlog: int, before: int, others: int) -> None:
    queue = FairQueue(weighted({}))
    for name in range(others):
        for age in range(backlog):
            queue.push("service", f"busy-{name}", (-50, age, f"busy-{name}-{age}"))
    for _ in range(min(before, others * backlog - 1)):
        queue.pop(KINDS)
    queue.push("service", "new", (-50, 10**6, "new"))
    turns = 0
    while queue.pop(KINDS) != "new":
        turns += 1
    assert turns <= 2 * others


@given(arrived=arrivals, gone=st.sets(st.integers(0, 79)))
def test_removed_evaluation_is_never_dequeued(
    arrived: list[tuple[str, int, str]], gone: set[int]
) -> None:
    queue = FairQueue(weighted({}))
    for age, (namespace, priority, kind) in enumerate(arrived):
        queue.push(kind, namespace, (-priority, age, str(age)))
    for age in gone:
        if age < len(arrived):
            queue.discard(arrived[age][2], arrived[age][0], str(age))
    out = set()
    while (popped := queue.pop(KINDS)) is not None:
        out.add(int(popped))
    assert out == set(range(len(arrived))) - gone
