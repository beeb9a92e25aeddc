"""The jobs that `cluster upgrade` names in its plan."""

import itertools

from nomadpy.api_client.views import view
from nomadpy.models.jobs.job import Job
from nomadpy.provisioning.changed_behavior import describe_changes


def stored(name, kind="service", group=None, task=None, **fields):
    tasks = [{"Name": "t", "Driver": "docker", "Config": {"image": "postgres"}, **(task or {})}]
    groups = [{"Name": "g", "Count": 1, "Tasks": tasks, **(group or {})}]
    return view(
        Job, {"ID": name, "Namespace": "default", "Type": kind, "TaskGroups": groups, **fields}
    )


def test_a_plain_service_is_not_named():
    assert describe_changes([stored("web", task={"Driver": "exec"})]) == []


def test_each_change_names_the_jobs_that_it_affects():
    stack = {"nomadpy_stack": "shop"}
    schedule = {"Enabled": True, "Spec": "@daily", "ProhibitOverlap": True}
    data = {"Volumes": {"data": {"Type": "host", "Source": "data"}}}
    mount = {"VolumeMounts": [{"Volume": "data", "Destination": "/var/lib/postgresql/data"}]}
    jobs = [
        stored("web", task={"Driver": "exec"}),
        stored("api", group={"Networks": [{"DynamicPorts": [{"Label": "http"}]}]}),
        stored(
            "shop-billing", "batch", {"OnInterruption": "recover"}, Meta=stack, Periodic=schedule
        ),
        stored(
            "fenced", "batch", {"Disconnect": {"Replace": False}}, Periodic=schedule, Namespace="a"
        ),
        stored("db", group=data | {"Count": 2}, task=mount),
        stored("cache", task={"Resources": {"MemoryMB": 64, "MemoryMaxMB": 256}}),
    ]
    _, *lines = describe_changes(jobs)
    lines = list(itertools.takewhile(lambda line: line.startswith(" "), lines))
    named = dict(zip(lines[::2], map(str.strip, lines[1::2]), strict=True))

    def affected(words):
        (names,) = (names for change, names in named.items() if words in change)
        return names

    assert (
        affected("keeps its files")
        == affected("A drain")
        == affected("node lost")
        == "shop-billing"
    )
    assert affected("runs out of memory") == "a/fenced, shop-billing"
    assert affected("stays with the volumes") == affected("two instances") == "db"
    assert affected("memory_max") == "cache"
    assert affected("dynamic ports") == "api"
    assert "web" not in "".join(named.values())


def test_jobs_that_need_an_exception_are_listed_with_its_line():
    root = {"Driver": "exec", "User": "root"}
    jobs = [stored("b", task=root), stored("a", task=root), stored("agent", Namespace="ops")]
    lines = describe_changes(jobs)[-4:]
    assert lines[0].endswith("Run: nomadpy namespace apply -network-modes bridge,none,host ops")
    assert 'plugin "exec" { config { denied_host_uids = ""' in lines[2]
    assert [line.strip() for line in lines[1::2]] == ["ops/agent", "a, b"]


def test_a_job_with_a_secret_in_a_traefik_tag_is_named():
    def tagged(tag):
        job = stored("web", task={"Driver": "exec", "Services": [{"Tags": [tag]}]})
        return "".join(describe_changes([job]))

    assert "read-job-secrets" in tagged("traefik.http.middlewares.m.basicauth.users=me:hash")
    assert "read-job-secrets" not in tagged("traefik.enable=true")
