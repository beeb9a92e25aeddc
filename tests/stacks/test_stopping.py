"""The order in which a stack's jobs stop."""

from nomadpy.models.jobs.job import Dependency, Job
from nomadpy.models.jobs.run import RunPolicy, Workers
from nomadpy.stacks.stopping import stop_order


def order(**needs):
    jobs = [
        Job(id=name, depends_on=[Dependency(job=other) for other in needs[name]]) for name in needs
    ]
    return ["".join(job.id for job in batch) for batch in stop_order(jobs)]


def test_a_job_stops_before_those_that_it_depends_on():
    assert order(a="", b="a", c="ba", d="x") == ["cd", "b", "a"]


def test_a_cycle_stops_together():
    assert order(a="b", b="a", c="a") == ["c", "ab"]


def test_workers_stop_right_after_their_job():
    policy = RunPolicy(workers=Workers())
    workers = Job(id="a/workers", parent_id="a", type="service", run_policy=policy)
    jobs = [workers, Job(id="a"), Job(id="b", depends_on=[Dependency(job="a")])]
    assert [[job.id for job in batch] for batch in stop_order(jobs)] == [["b"], ["a", "a/workers"]]
