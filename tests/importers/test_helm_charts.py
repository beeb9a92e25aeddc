"""The shapes that Helm charts use. Expected values follow the Kubernetes, Gateway API and Helm references."""

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.importers.jobs.stack import TEMPLATE_HASH_KEY
from nomadpy.importers.target import Destination
from nomadpy.jobspec.data_mounts import DataMount, data_mounts
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.stacks.building.sources import report_findings
from tests.importers.test_kubernetes import (
    group_of,
    ingress,
    k8s,
    obj,
    pod,
    reasons,
    routes,
    service,
)
from tests.support.import_samples import imported


def into(**fields):
    return {"destination": lambda *_: Destination(**fields)}


def mounting(source, spec=None, **mount):
    volumes = {"volumes": [{"name": "v", **source}], **(spec or {})}
    return pod("db", volumes, volumeMounts=[{"name": "v", "mountPath": "/v", **mount}])


def workload(kind, name, metadata=None, **spec):
    template = {key: pod(name)[key] for key in ("metadata", "spec")}
    return obj(kind, name, metadata, spec={"template": template, **spec})


CLAIM = {"persistentVolumeClaim": {"claimName": "data"}}


@pytest.mark.parametrize(
    ("destination", "location", "is_blocker"),
    [
        ({}, "data/conf", False),
        (
            {"mounts": {"db": [DataMount("c", "/v", "volume", "data-conf", False)]}},
            "data-conf",
            False,
        ),
        ({"volumes": {"data-conf"}}, "data-conf", True),
        (
            {
                "volumes": {"data", "data-conf"},
                "mounts": {"db": [DataMount("c", "/v", "volume", "data", False, "conf")]},
            },
            "data/conf",
            False,
        ),
    ],
)
def test_a_subpath_is_part_of_its_claim_unless_its_data_is_in_a_separate_volume(
    destination, location, is_blocker
):
    objects = obj("PersistentVolumeClaim", "data"), mounting(CLAIM, subPath="conf/")
    result = k8s(*objects, **into(**destination))
    assert [mount.location for mount in data_mounts(result.job())] == [location]
    assert bool(result.blockers) == is_blocker


def test_another_claim_is_not_mistaken_for_a_subpaths_volume():
    claims = [obj("PersistentVolumeClaim", name) for name in ("data", "data-conf")]
    result = k8s(*claims, mounting(CLAIM, subPath="conf"), **into(volumes={"data-conf"}))
    assert [mount.location for mount in data_mounts(result.job())] == ["data/conf"]


def test_a_subpath_expression_does_not_hide_the_data_of_a_deployed_job():
    objects = obj("PersistentVolumeClaim", "data"), mounting(CLAIM, subPathExpr="a")
    result = k8s(*objects, **into(mounts={"db": [DataMount("c", "/v", "volume", "data", False)]}))
    assert [mount.location for mount in data_mounts(result.job())] == ["data"]
    assert result.blockers


@pytest.mark.parametrize("path", ["../other", "/etc", "a/../../b"])
@pytest.mark.parametrize("source", [CLAIM, {"emptyDir": {}}, {"hostPath": {"path": "/srv"}}])
def test_a_subpath_cannot_leave_its_volume(source, path):
    with pytest.raises(InvalidRequestError, match="stays inside the volume"):
        k8s(mounting(source, subPath=path))


def test_a_script_in_a_secret_is_a_blocker_only_if_it_is_executable():
    secret = obj("Secret", "s", stringData={"run": "#!/bin/sh"})
    for mode, count in ((0o755, 1), (0o644, 0)):
        result = k8s(secret, mounting({"secret": {"secretName": "s", "defaultMode": mode}}))
        assert len(result.blockers) == count


def test_a_later_projected_source_replaces_a_file():
    maps = [obj("ConfigMap", name, data={"file": name}) for name in "ab"]
    sources = [{"configMap": {"name": name}} for name in "ab"]
    (task,) = k8s(*maps, mounting({"projected": {"sources": sources}})).group().tasks
    assert [template.embedded_tmpl for template in task.templates] == ["b"]


def test_memory_is_limited_only_where_it_cannot_be_borrowed():
    assert k8s(pod("a")).group().tasks[0].config["memory_hard_limit"] == -1
    limited = k8s(pod("a"), **into(may_borrow=False))
    assert "memory_hard_limit" not in limited.group().tasks[0].config
    assert (limited.group().tasks[0].resources.memory_mb, limited.blockers) == (1024, [])


@pytest.mark.parametrize(("second", "findings"), [("i", 0), ("j", 1)])
def test_the_last_value_of_a_repeated_key_wins(second, findings):
    text = f"kind: Pod\nmetadata: {{name: a}}\nspec:\n  containers: [{{name: c, image: i, image: {second}}}]"
    result = imported("kubernetes", text)
    assert (result.group().tasks[0].config["image"], len(result.report)) == (second, findings)


@pytest.mark.parametrize(
    ("resources", "spec", "needs_api"),
    [
        (["configmaps"], {}, True),
        (["configmaps"], {"automountServiceAccountToken": False}, False),
        (["podsecuritypolicies"], {}, False),
        (None, {}, False),
    ],
)
def test_a_pod_with_a_token_and_permissions_is_told_that_it_will_not_work(
    resources, spec, needs_api
):
    result = k8s(
        obj("ServiceAccount", "a"),
        obj("Role", "r", rules=[{"resources": resources}] if resources else []),
        obj("RoleBinding", "b", roleRef={"kind": "Role", "name": "r"}, subjects=[{"name": "a"}]),
        pod("web", {"serviceAccountName": "a", **spec}),
    )
    assert ("needs the Kubernetes API" in reasons(result)) == needs_api
    assert any(row.stops for row in result.report) == needs_api


def test_strict_fails_for_a_blocker_and_the_report_lists_it_first():
    first = pod("a", {"priority": 1, "hostIPC": True})
    result = k8s(first, workload("StatefulSet", "db", replicas=2))
    printed = []
    report_findings(result.report, printed.append, strict=False)
    kinds = [line.split(": ")[2] for line in printed[0].splitlines()]
    assert kinds == ["blocker", "not imported", "differs"]
    with pytest.raises(CliError, match="omit -strict"):
        report_findings(k8s(workload("StatefulSet", "db", replicas=2)).report, print, strict=True)


def hook(name, occasions, weight=0):
    annotations = {"helm.sh/hook": occasions, "helm.sh/hook-weight": str(weight)}
    return workload("Job", name, {"annotations": annotations})


@pytest.mark.parametrize(
    ("started", "expected"),
    [
        (
            (),
            {
                "setup": [],
                "migrate": ["setup"],
                "web": ["migrate", "setup"],
                "agent": ["migrate", "setup"],
            },
        ),
        (
            ("web",),
            {"migrate": [], "web": ["migrate"], "agent": ["migrate"], "notify": ["migrate"]},
        ),
    ],
)
def test_hooks_run_on_their_occasion_and_in_order(started, expected):
    policy = {"podSelector": {"matchLabels": {"app": "setup"}}}
    result = k8s(
        pod("web"),
        workload("DaemonSet", "agent"),
        hook("migrate", "pre-install,pre-upgrade"),
        hook("setup", "pre-install", -5),
        hook("notify", "post-upgrade", -9),
        obj("NetworkPolicy", "p", spec=policy),
        **into(started=started),
    )
    waits = {job.id: group_of(result, job.id).depends_on or () for job in result.stack.jobs}
    assert {name: [wait.job for wait in rows] for name, rows in waits.items()} == expected
    assert result.missing == []


@pytest.mark.parametrize(
    ("kind", "settings", "name"),
    [
        ("StatefulSet", {"hostNetwork": True}, "db-${NOMAD_ALLOC_INDEX}"),
        ("Deployment", {"hostname": "shared"}, "db-HASH-${NOMAD_SHORT_ALLOC_ID}"),
    ],
)
def test_each_pod_has_its_own_name_whatever_its_host_name_is(kind, settings, name):
    env = [{"name": "NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]
    template = {"spec": pod("db", settings, env=env)["spec"]}
    group = k8s(obj(kind, "db", spec={"template": template})).group()
    assert group.tasks[0].env["NAME"] == name.replace("HASH", group.meta[TEMPLATE_HASH_KEY])


def test_workloads_of_different_kinds_can_share_a_name():
    result = k8s(workload("Job", "db"), workload("StatefulSet", "db"))
    assert {job.id: job.job["Type"] for job in result.stack.jobs} == {
        "db": "service",
        "db-job": "batch",
    }


def test_tuning_annotations_do_not_block_a_route():
    annotations = {
        "ingress.kubernetes.io/proxy-body-size": "2m",
        "nginx.ingress.kubernetes.io/proxy-buffering": "off",
    }
    result = k8s(ingress(annotations), service("web"), pod("web"))
    assert ([route.max_body_mb for route in routes(result)], result.missing) == ([2], [])


def http_route(*rules, parent=None, **spec):
    backends = [{"name": "web", "port": 80}]
    spec = {
        "parentRefs": [parent or {"name": "public"}],
        "hostnames": ["a.example.org"],
        "rules": [{"backendRefs": backends, **rule} for rule in rules],
        **spec,
    }
    return obj("HTTPRoute", "r", spec=spec)


def matching(path, kind="PathPrefix", **conditions):
    return {"matches": [{"path": {"type": kind, "value": path}, **conditions}]}


def test_an_http_route_becomes_routes():
    rewrite = {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}}
    headers = {"set": [{"name": "A", "value": "b"}], "remove": ["C"]}
    filters = [
        {"type": "URLRewrite", "urlRewrite": rewrite},
        {"type": "RequestHeaderModifier", "requestHeaderModifier": headers},
    ]
    route = http_route({}, matching("/api") | {"filters": filters}, matching("/x", "Exact"))
    result = k8s(route, service("web"), pod("web"))
    root, api, exact = routes(result)
    assert (root.prefixes, root.redirect) == (["a.example.org/"], False)
    assert (api.prefixes, api.strip_path) == (["a.example.org/api/"], True)
    assert api.middleware[0].request_headers == {"A": "b", "C": ""}
    assert (exact.exact_paths, exact.paths or None, result.missing) == (["/x"], None, [])


def test_an_http_route_cannot_multiply_into_countless_routes():
    hosts = [f"h{number}.example.org" for number in range(50)]
    route = http_route(*(matching(f"/p{number}") for number in range(50)), hostnames=hosts)
    with pytest.raises(InvalidRequestError, match="more than 2048 host names times matches"):
        k8s(route, service("web"), pod("web"))


def test_a_route_takes_its_host_name_and_protocol_from_its_gateway():
    listeners = [{"name": "a", "protocol": "HTTPS", "hostname": "b.example.org"}]
    gateway = obj("Gateway", "public", spec={"listeners": listeners})
    result = k8s(gateway, http_route({}, hostnames=[]), service("web"), pod("web"))
    (route,) = routes(result)
    assert (route.hosts, route.redirect, result.missing) == (["b.example.org"], None, [])


@pytest.mark.parametrize(
    "objects",
    [
        [http_route({}, parent={"name": "internal"})],
        [http_route({}, parent={"name": "web", "kind": "Service"})],
        [http_route(matching("/", method="GET"))],
        [http_route(matching("/a.*", "RegularExpression"))],
        [http_route({"filters": [{"type": "ExtensionRef"}]})],
        [
            http_route({}),
            obj("SecurityPolicy", "p", spec={"targetRefs": [{"kind": "HTTPRoute", "name": "r"}]}),
        ],
    ],
)
def test_an_http_route_that_would_expose_more_creates_no_route(objects):
    result = k8s(*objects, service("web"), pod("web"))
    assert routes(result) == []
    assert any(path.startswith("HTTPRoute/r") for path in result.missing)


def test_a_path_with_an_unknown_filter_is_not_served_by_another_rule():
    protected = matching("/admin") | {"filters": [{"type": "ExtensionRef"}]}
    result = k8s(http_route({}, protected), service("web"), pod("web"))
    assert "requests for a.example.org/admin/ are refused" in reasons(result)
