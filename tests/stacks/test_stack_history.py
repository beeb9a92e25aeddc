"""Releases follow job specifications, and a rollback chooses one that worked."""

import pytest

from nomadpy.acl.compiled import compile_rights
from nomadpy.acl.workload import Workload, WorkloadRights
from nomadpy.models.stacks.history import DEPLOYED, FAILED, SUBMITTED, add_release, record_items
from nomadpy.stacks.history import History
from nomadpy.stacks.record import Record


class Stack:
    def __init__(self):
        self.record, self.versions = Record(), []

    def register(self, code, count=1):
        number = len(self.versions)
        job = {
            "ID": "web",
            "Type": "service",
            "Version": number,
            "JobModifyIndex": number,
            "Stable": False,
        }
        self.versions.insert(0, job | {"TaskGroups": [{"Count": count, "Meta": {"code": code}}]})

    def up(self, code, status=DEPLOYED, count=1):
        self.register(code, count)
        add_release(self.record, self.versions[:1], 0)
        self.record.releases[-1].status = status

    @property
    def history(self):
        return History(self.record.releases, {"web": self.versions})


def test_scaling_is_not_a_release_and_a_release_outlives_its_first_version():
    stack = Stack()
    for code, count in (("a", 1), ("a", 2), ("b", 2), ("b", 3)):
        stack.up(code, count=count)
    stack.versions.pop()
    target = stack.history.rollback_target()
    assert (len(stack.record.releases), target.number) == (2, 1)
    assert [job["Version"] for job in stack.history.versions_in(target, "web")] == [1]


def test_a_rollback_after_an_automatic_revert_does_not_go_back_further():
    stack = Stack()
    stack.up("a")
    stack.up("b")
    stack.up("c", FAILED)
    stack.register("b")
    target = stack.history.rollback_target()
    assert (target.number, stack.history.is_current(target)) == (2, True)


def test_failed_releases_do_not_evict_the_last_good_one():
    stack = Stack()
    stack.up("good")
    for number in range(15):
        stack.up(str(number), FAILED)
    assert (len(stack.record.releases), stack.history.rollback_target().number) == (10, 1)


def test_a_detached_release_is_good_once_it_is_stable():
    stack = Stack()
    stack.up("a", SUBMITTED)
    stack.up("b", FAILED)
    assert stack.history.rollback_target() is None
    stack.versions[-1]["Stable"] = True
    assert stack.history.rollback_target().number == 1


def test_an_unfinished_rollback_is_not_good_because_its_target_was():
    stack = Stack()
    stack.up("a")
    stack.versions[0]["Stable"] = True
    stack.up("b")
    stack.up("a", SUBMITTED)
    assert stack.history.status(stack.record.releases[-1]) == SUBMITTED


def test_a_task_can_only_read_the_release_variables_of_its_own_group():
    permissions = WorkloadRights(Workload("default", "j", "g", "t"), compile_rights([]))
    own = "nomad/jobs/j/g/~0123456789ab"
    assert permissions.allows_variable("default", own, "read")
    assert not permissions.allows_variable("default", own, "write")
    assert not permissions.allows_variable("other", own, "read")
    for path in (own.replace("/g/", "/h/"), f"{own}/x", "nomad/jobs/j/g/u", "nomad/jobs/~stack-j"):
        assert not permissions.allows_variable("default", path, "read")


def test_a_deployment_for_a_changed_secret_stays_in_its_release():
    stack = Stack()
    stack.up("a")
    stack.up("b")
    stack.register("b")
    stack.versions[0]["TaskGroups"][0]["InputsVersion"] = 2
    add_release(stack.record, stack.versions[:1], 0)
    assert (len(stack.record.releases), stack.history.rollback_target().number) == (2, 1)


@pytest.mark.parametrize(("job_count", "kept"), [(1, 10), (300, 3)])
def test_the_last_good_release_outlasts_failed_ones_in_a_full_history(job_count, kept):
    stack = Stack()
    for number in range(12):
        stack.register(number)
        jobs = [stack.versions[0] | {"ID": f"{index:040}"} for index in range(job_count)]
        add_release(stack.record, jobs, 0)
        stack.record.releases[-1].status = FAILED if number else DEPLOYED
        assert len(record_items(stack.record, {})["record"]) < 64 << 10
    numbers = [release.number for release in stack.record.releases]
    assert (numbers[0], numbers[-1], len(numbers)) == (1, 12, kept)
