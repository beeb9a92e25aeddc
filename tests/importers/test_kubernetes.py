"""Kubernetes behavior that an import must keep or report. Expected values follow the Kubernetes API reference."""

import json

import pytest

from nomadpy.cli.files.volume_spec import read_spec
from nomadpy.importers.jobs.stack import TEMPLATE_HASH_KEY
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.import_samples import imported


def obj(kind, name, metadata=None, **fields):
    return {"kind": kind, "metadata": {"name": name, **(metadata or {})}, **fields}


def pod(name, spec=None, namespace="default", **container):
    containers = [{"name": "c", "image": "i", **container}]
    metadata = {"labels": {"app": name}, "namespace": namespace}
    return obj("Pod", name, metadata, spec={"containers": containers, **(spec or {})})


def service(name, **spec):
    ports = [{"port": 80, "name": "http", "targetPort": 0}]
    return obj("Service", name, spec={"selector": {"app": name}, "ports": ports, **spec})


def k8s(*objects, **options):
    text = json.dumps({"kind": "List", "items": objects}, indent=1)
    return imported("kubernetes", text, options=options)


def group_of(result, name):
    return result.group([job.id for job in result.stack.jobs].index(name))


def reasons(result):
    return " | ".join(row.reason for row in result.report)


def test_probes_expand_literal_variables_and_read_zero_as_the_default():
    probe = {"exec": {"command": ["psql", "$(USER)"]}, "periodSeconds": 0, "failureThreshold": 0}
    result = k8s(pod("db", env=[{"name": "USER", "value": "app"}], livenessProbe=probe))
    (check,) = result.group().services[0].checks
    assert (check.args, check.interval, check.check_restart.limit) == (["app"], 10 * 10**9, 3)


def test_a_second_load_balancer_on_a_port_gets_another_one():
    services = [service(name, type="LoadBalancer") for name in ("shop", "admin")]
    result = k8s(*services, pod("admin"), pod("shop"))
    assert [group_of(result, n).services[0].proxy.port for n in ("shop", "admin")] == [80, 8080]
    assert "port 8080, because 80 is taken" in reasons(result)


def test_pods_get_service_variables_unless_they_opt_out():
    client = pod("client", args=["$(MY_DB_SERVICE_HOST):$(MY_DB_SERVICE_PORT)"])
    result = k8s(service("my-db"), pod("my-db", {"enableServiceLinks": False}), client)
    assert group_of(result, "client").tasks[0].config["args"] == ["my-db:80"]
    assert not group_of(result, "my-db").tasks[0].env


def test_a_projected_volume_replaces_its_directory():
    facts = [
        {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}},
        {"path": "cpu", "resourceFieldRef": {"containerName": "c", "resource": "limits.cpu"}},
        {"path": "uid", "fieldRef": {"fieldPath": "metadata.uid"}},
    ]
    sources = [{"configMap": {"name": "m"}}, {"downwardAPI": {"items": facts}}]
    volumes = {"volumes": [{"name": "v", "projected": {"sources": sources}}]}
    mounts = [{"name": "v", "mountPath": "/etc/conf.d"}]
    app = pod("app", volumes, volumeMounts=mounts, resources={"limits": {"cpu": "1500m"}})
    (task,) = k8s(obj("ConfigMap", "m", data={"own.conf": "x"}), app).group().tasks
    (bind,) = task.config["volumes"]
    directory = bind.removesuffix(":/etc/conf.d:ro")
    assert {template.dest_path: template.embedded_tmpl for template in task.templates} == {
        f"{directory}/own.conf": "x",
        f"{directory}/labels": r'{{ "app=\"app\"" }}',
        f"{directory}/cpu": '{{ "2" }}',
        f"{directory}/uid": '{{ "" }}{{ env "NOMAD_ALLOC_ID" }}{{ "" }}',
    }
    with pytest.raises(InvalidRequestError, match="outside the volume"):
        k8s(obj("ConfigMap", "m", data={"../x": "x"}), app)


def ingress(annotations=None, **path):
    backend = {"service": {"name": "web", "port": {"name": "http"}}}
    paths = [{"path": "/api", "pathType": "Prefix", "backend": backend, **path}]
    spec = {"rules": [{"host": "a.example.org", "http": {"paths": paths}}]}
    return obj("Ingress", "i", {"annotations": annotations or {}}, spec=spec)


def routes(result):
    return [service.ingress for service in result.group().services if service.ingress]


def test_an_ingress_becomes_a_route():
    limit = {"nginx.ingress.kubernetes.io/proxy-body-size": "8m", "cert-manager.io/issuer": "x"}
    result = k8s(ingress(limit), service("web"), pod("web"))
    (route,) = routes(result)
    assert (route.prefixes, route.max_body_mb, route.redirect) == (["a.example.org/api/"], 8, False)
    assert result.missing == []


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        (ingress({"nginx.ingress.kubernetes.io/auth-type": "basic"}), "auth-type"),
        (ingress({"nginx.ingress.kubernetes.io/backend-protocol": "HTTPS"}), "backend-protocol"),
        (ingress(pathType="Exact"), "paths below it"),
        (ingress(path="/api(/|$)"), "regular expressions"),
    ],
)
def test_an_ingress_that_would_expose_more_creates_no_route(document, reason):
    result = k8s(document, service("web"), pod("web"))
    assert routes(result) == []
    assert reason in reasons(result)


def test_network_policies_are_combined_for_addresses_and_service_names():
    def policy(name, **spec):
        return obj("NetworkPolicy", name, spec={"podSelector": {}, **spec})

    def app(name):
        return {"matchLabels": {"app": name}}

    other_namespace = {"matchLabels": {"kubernetes.io/metadata.name": "ops"}}
    peers = [
        {"podSelector": app("web")},
        {"namespaceSelector": other_namespace, "podSelector": app("m")},
    ]
    block = {"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.128.0.0/9"]}}
    result = k8s(
        policy("deny"),
        policy("db", podSelector=app("db"), ingress=[{"from": peers}], egress=[{"to": [block]}]),
        service("db"),
        *(pod(name) for name in ("db", "web", "m")),
        pod("m", namespace="ops"),
    )
    by_name = {(job.namespace, job.id): result.job(at) for at, job in enumerate(result.stack.jobs)}
    rules = by_name["default", "db"].network_policy
    assert (rules.isolate, rules.allow_from) == (True, ["default/web", "ops/m"])
    assert rules.egress.allow == ["10.0.0.0/9"]
    assert group_of(result, "db").services[0].proxy.allow == ["default/db", "default/web", "ops/m"]
    assert by_name["default", "web"].network_policy.isolate
    assert by_name["ops", "m"].network_policy is None


def test_claims_become_csi_volumes_if_the_files_name_a_driver():
    def claim(name, **spec):
        size = {"requests": {"storage": "1Gi"}}
        return obj("PersistentVolumeClaim", name, spec={"resources": size, **spec})

    names = ("new", "old", "plain")
    volumes = [{"name": n, "persistentVolumeClaim": {"claimName": n}} for n in names]
    parameters = {"type": "${gp3}", "csi.storage.k8s.io/fstype": "xfs"}
    result = k8s(
        obj("StorageClass", "fast", provisioner="ebs.csi.aws.com", parameters=parameters),
        obj("PersistentVolume", "pv", spec={"csi": {"driver": "nfs", "volumeHandle": "h"}}),
        claim("new", storageClassName="fast"),
        claim("old", volumeName="pv", accessModes=["ReadWriteMany"]),
        claim("plain"),
        pod(
            "db",
            {"volumes": volumes},
            volumeMounts=[{"name": n, "mountPath": f"/{n}"} for n in names],
        ),
    )
    assert {
        name: (volume.type, volume.access_mode) for name, volume in result.group().volumes.items()
    } == {
        "new": ("csi", "single-node-writer"),
        "old": ("csi", "multi-node-multi-writer"),
        "plain": ("host", ""),
    }
    assert [set(volume.names) for volume in result.stack.volumes] == [{"plain"}]
    new, old = (read_spec(volume.specification(), name="f") for volume in result.stack.csi_volumes)
    assert (new["Parameters"], new["RequestedCapacityMin"]) == ({"type": "${gp3}"}, 2**30)
    assert (new["MountOptions"]["FSType"], old["ExternalID"]) == ("xfs", "h")


def test_tabs_at_the_end_of_a_line_are_ignored():
    text = "kind: Pod\t\nmetadata: {name: a}\t# b\nspec:\t\r\n  containers: [{name: c, image: i}]\t"
    assert imported("kubernetes", text).job().id == "a"


def test_a_built_in_volume_type_becomes_a_volume_of_its_csi_driver():
    disk = {"name": "v", "awsElasticBlockStore": {"volumeID": "aws://eu-west-1a/vol-1"}}
    result = k8s(pod("db", {"volumes": [disk]}, volumeMounts=[{"name": "v", "mountPath": "/v"}]))
    (needed,) = result.stack.csi_volumes
    assert (needed.volume.plugin, needed.request()["ExternalID"]) == ("ebs.csi.aws.com", "vol-1")
    assert result.group().volumes[needed.id].type == "csi"


def test_a_claim_that_also_allows_readers_stays_writable():
    spec = {"storageClassName": "s", "accessModes": ["ReadWriteOnce", "ReadOnlyMany"]}
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": "v"}}]
    result = k8s(
        obj("StorageClass", "s", provisioner="ebs.csi.aws.com"),
        obj("PersistentVolumeClaim", "v", spec=spec),
        pod("db", {"volumes": volumes}, volumeMounts=[{"name": "v", "mountPath": "/v"}]),
    )
    volume = result.group().volumes["v"]
    assert (volume.access_mode, volume.read_only) == ("single-node-writer", False)


@pytest.mark.parametrize(
    ("annotations", "spec"),
    [({"kubernetes.io/ingress.class": "nginx"}, {}), ({}, {"ingressClassName": "nginx"})],
)
def test_an_ingress_class_is_reported(annotations, spec):
    path = {"path": "/", "backend": {"service": {"name": "web", "port": {"number": 80}}}}
    rules = [{"host": "a.example", "http": {"paths": [path]}}]
    ingress = obj("Ingress", "i", {"annotations": annotations}, spec={"rules": rules, **spec})
    result = k8s(ingress, service("web"), pod("web"))
    assert ("no ingress classes" in reasons(result), result.missing) == (True, [])


@pytest.mark.parametrize(
    ("kind", "spec", "name", "hostname"),
    [
        ("Deployment", {}, "a.b-HASH-RANDOM", "a.b-HASH-RANDOM"),
        ("DaemonSet", {}, "a.b-RANDOM", "a.b-RANDOM"),
        ("StatefulSet", {}, "a.b-INDEX", "a.b-INDEX"),
        ("Job", {}, "a.b-RANDOM", "a.b-RANDOM"),
        ("Job", {"completionMode": "Indexed"}, "a.b-INDEX-RANDOM", "a.b-INDEX"),
    ],
)
def test_a_pod_has_the_name_and_hostname_that_its_controller_gives_it(kind, spec, name, hostname):
    env = [{"name": "NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]
    group = k8s(
        obj(kind, "a.b", spec={"template": {"spec": pod("a", env=env)["spec"]}, **spec})
    ).group()

    def filled(text):
        text = text.replace("HASH", group.meta[TEMPLATE_HASH_KEY])
        return text.replace("INDEX", "${NOMAD_ALLOC_INDEX}").replace(
            "RANDOM", "${NOMAD_SHORT_ALLOC_ID}"
        )

    assert (group.tasks[0].env["NAME"], group.networks[0].hostname) == (
        filled(name),
        filled(hostname),
    )


def test_only_a_change_to_the_template_changes_a_deployments_job():
    def job(label, annotation):
        template = {"metadata": {"annotations": {"a": annotation}}, "spec": pod("a")["spec"]}
        manifest = obj("Deployment", "a", {"labels": {"chart": label}}, spec={"template": template})
        return k8s(manifest).job()

    assert job("1", "x") == job("2", "x") != job("1", "y")


def test_containers_share_what_their_pod_requests_and_keep_to_its_limit():
    own = {"name": "own", "image": "i", "resources": {"limits": {"memory": "100Mi"}}}
    others = [{"name": name, "image": "i"} for name in ("a", "b")]
    resources = {"requests": {"memory": "300Mi"}, "limits": {"memory": "512Mi"}}
    tasks = k8s(pod("p", {"containers": [own, *others], "resources": resources})).group().tasks
    sizes = [(task.resources.memory_mb, task.config.get("memory_hard_limit")) for task in tasks]
    assert sizes == [(100, None), (100, 512), (100, 512)]


@pytest.mark.parametrize(
    ("pod_policy", "policy", "retries"), [("Always", "Never", False), ("Never", "OnFailure", True)]
)
def test_an_init_containers_restart_policy_overrides_its_pods(pod_policy, policy, retries):
    init = {"name": "init", "image": "i", "restartPolicy": policy}
    result = k8s(pod("p", {"initContainers": [init], "restartPolicy": pod_policy}))
    first, main = (bool(task.restart_policy.attempts) for task in result.group().tasks)
    assert (first, main, result.report) == (retries, not retries, [])


def test_pod_affinity_names_the_jobs_that_it_selects():
    def term(app):
        return {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": app}}}

    affinity = {
        "podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term("cache")]},
        "podAntiAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": [term("absent")],
            "preferredDuringSchedulingIgnoredDuringExecution": [
                {"weight": 30, "podAffinityTerm": term("db")}
            ],
        },
    }
    result = k8s(pod("web", {"affinity": affinity}), pod("cache"), pod("db"))
    group = group_of(result, "web")
    required = [(rule.l_target, rule.operand, rule.r_target) for rule in group.constraints]
    assert ("${meta.rack}", "with_job", "cache") in required
    (preferred,) = group.affinities
    assert (preferred.operand, preferred.r_target, preferred.weight) == ("without_job", "db", 30)
    assert "selects no other workload" in reasons(result)
