"""Each authorization rule allows a request with exactly the listed permissions, and denies it if any one is missing."""

import pytest

from nomadpy.acl.permissions import EVERYTHING, NOTHING
from nomadpy.acl.workload import Workload, WorkloadRights
from nomadpy.models import calls
from nomadpy.models.allocations.attach import COPY_IN
from nomadpy.models.calls.to_agents import PortForwardStart
from nomadpy.models.consul.kv import KVOperation
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.frameworks.framework_calls import AcceptCall
from nomadpy.models.stacks.calls import ReleaseSubmit
from nomadpy.rpc import authorization as rules
from nomadpy.rpc import kv_authorization as kv
from nomadpy.runtime.errors import PermissionDeniedError
from tests.rpc.test_authorization import ALLOC, ChangingObjects

NEEDS = ("namespace:own",)
DEV = WriteOptions(namespace="dev")


class Only:
    """Permissions that are spelled `WHAT@PLACE`."""

    management = False

    def __init__(self, granted):
        self._granted = granted

    def allows(self, capability, place=""):
        return f"{capability.removeprefix('namespace:')}@{place}" in self._granted

    def sees_namespace(self, name):
        return self.allows("see", name)

    def allows_variable(self, namespace, path, operation):
        return self.allows(f"{operation}:{path}", namespace)

    def lists_variables(self, namespace):
        return self.allows("list-variables", namespace)

    def allows_key(self, namespace, key, capability):
        return self.allows(f"{capability}-key:{key}", namespace)

    def allows_some_key(self, namespace, capability):
        return self.allows(f"{capability}-some-key", namespace)

    def allows_key_tree(self, namespace, prefix, capability):
        return self.allows(f"{capability}-tree:{prefix}", namespace)


def read(namespace="dev", *flags):
    options = QueryOptions(namespace=namespace)
    return calls.Read(id="x", options=options, flags=dict.fromkeys(flags, ""))


def events(*topics, namespace="dev"):
    options = QueryOptions(namespace=namespace)
    return calls.EventsRead(topics=dict.fromkeys(topics, ()), options=options)


def job(*groups, **fields):
    return calls.JobWrite(job={"TaskGroups": ["not a group", *groups], **fields}, options=DEV)


def run(task, *command):
    return calls.ExecStart(alloc_id=ALLOC, task=task, command=list(command))


def operations(*verbs):
    return calls.KVTransaction(
        operations=[KVOperation(verb=verb, key="k") for verb in verbs], options=DEV
    )


HOST = {"Volumes": {"a": {"Source": "a"}, "b": {"Source": "b", "ReadOnly": True}}}
MOUNTS = "host_volume:mount-readwrite@a host_volume:mount-readonly@b"
CSI = {"Volumes": {"c": {"Type": "csi", "Source": "c"}}, "Tasks": [{}]}
CSI_MOUNT = "csi-mount-volume@dev plugin:read@"
PLUGIN = {"Tasks": [{"CSIPluginConfig": {}}]}
WAITS = {"DependsOn": [{"Namespace": "a"}, {"Namespace": "dev"}, {}]}

CASES = [
    (rules.in_cluster, read(), "own@"),
    (rules.in_namespace, read(""), "own@default"),
    (rules.in_listed_namespaces, read(), "own@dev"),
    (rules.in_listed_namespaces, read("*"), ""),
    (rules.of_namespace, read(), "see@x"),
    (rules.of_node_pool, read(), "own@x"),
    (rules.of_nodes_in_pool, read(), "own@x node:read@"),
    (rules.of_jobs_in_pool, read(), "own@x list-jobs@dev"),
    (rules.of_jobs_in_pool, read("*"), "own@x"),
    (rules.with_plugins, read(), "own@dev plugin:read@"),
    (rules.of_variable, read(), "read:x@dev"),
    (rules.exec_in_alloc, run("d"), "own@dev"),
    (rules.exec_in_alloc, run("d", "sh", COPY_IN), "own@dev"),
    (rules.exec_in_alloc, run("d", COPY_IN, "file"), "own@dev submit-job@dev"),
    (rules.exec_in_alloc, run("t", "sh"), "own@dev alloc-node-exec@dev"),
    (rules.exec_in_alloc, calls.ExecStart(alloc_id="x", task="", command=[COPY_IN]), "own@default"),
    (
        rules.exec_in_every_task,
        PortForwardStart(alloc_id=ALLOC, task="d", port="80"),
        "own@dev alloc-node-exec@dev",
    ),
    (rules.of_job, calls.JobWrite(job={}), "own@default"),
    (rules.of_job, job(WAITS, DependsOn=[{"Namespace": "b"}]), "own@dev read-job@a read-job@b"),
    (rules.of_registered_job, job(HOST), f"own@dev {MOUNTS}"),
    (rules.of_registered_job, job(CSI), f"own@dev {CSI_MOUNT}"),
    (rules.of_registered_job, job(PLUGIN), "own@dev csi-register-plugin@dev"),
    (
        rules.of_release,
        ReleaseSubmit(stack="s", jobs=(job(), job(HOST))),
        f"own@default own@dev {MOUNTS}",
    ),
    (
        rules.of_launched_tasks,
        AcceptCall(offer_ids=[], tasks=[{"Group": HOST}, {"Group": CSI}], options=DEV),
        f"own@dev {MOUNTS} {CSI_MOUNT}",
    ),
    (rules.of_deregistered_job, calls.JobDeregister(job_id="j"), "own@default"),
    (rules.of_deregistered_job, calls.JobDeregister(job_id="j", purge=True), "purge-job@default"),
    (rules.of_topics, events("Service", "Node"), "read-job@dev node:read@"),
    (rules.of_topics, events("Variable", "ACLToken"), "list-variables@dev management@"),
    (rules.of_topics, events("Job", "Variable", "Node", namespace="*"), "node:read@"),
    (rules.of_scaling, read(), "list-scaling-policies@dev"),
    (rules.of_scaling, read(), "list-jobs@dev read-job@dev"),
    (rules.of_scaling, read("*"), ""),
    (kv.of_read_keys, read(), "read-key:x@dev"),
    (kv.of_read_keys, read("dev", "keys"), "list-some-key@dev"),
    (kv.of_read_keys, read("dev", "recurse"), "read-some-key@dev"),
    (kv.of_transaction, operations("get", "set"), "read-key:k@dev write-key:k@dev"),
    (
        kv.of_transaction,
        operations("get-tree", "delete-tree"),
        "read-some-key@dev write-tree:k@dev",
    ),
    (kv.of_read_sessions, read(), "read-some-key@dev"),
    (kv.of_written_session, read(), "write-some-key@dev"),
]


def is_allowed(rule, request, rights):
    try:
        rule(NEEDS, rights, request, ChangingObjects())
    except PermissionDeniedError:
        return False
    return True


@pytest.mark.parametrize(("rule", "call", "required"), CASES)
def test_a_request_needs_exactly_its_permissions(rule, call, required):
    required = set(required.split())
    assert is_allowed(rule, call, EVERYTHING)
    assert is_allowed(rule, call, Only(required))
    assert [name for name in required if is_allowed(rule, call, Only(required - {name}))] == []


def test_without_permissions_only_a_task_can_follow_services_and_nothing_else():
    task = WorkloadRights(Workload("dev", "j", "g", "t"), NOTHING)
    assert is_allowed(rules.of_topics, events("Service"), task)
    assert not is_allowed(rules.of_topics, events("Service", "Job"), task)
    assert not is_allowed(rules.of_topics, events("Job", namespace="*"), NOTHING)


def test_the_default_rule_follows_the_first_capability():
    needs = [(), ("namespace:read-job", "node:read"), ("node_pool:read",), ("node:read",)]
    expected = [rules.by_rows, rules.in_namespace, rules.of_node_pool, rules.in_cluster]
    assert list(map(rules.rule_for, needs)) == expected
