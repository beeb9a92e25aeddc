"""Kubernetes manifests and Helm output in the cluster network. tests/e2e/test_imported_networks.py runs them."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.dns.directory import Directory
from nomadpy.models.network.service_tags import PORT_ALIASES_KEY, parse_port_aliases
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from tests.support.import_samples import SAMPLES, imported, text_of

ROUTED = {"joins_network": lambda _name, _namespaces: True}
POD = """kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  hostname: first
  subdomain: web
  serviceAccountName: web
  containers:
  - name: web
    image: i
    ports: [{name: http, containerPort: 8080}]
    lifecycle: {preStop: {exec: {command: [/bin/sh, -c, sleep 7]}}}
---
{kind: ServiceAccount, metadata: {name: web, labels: {app: web}}}
"""


def service(name="web", target="http", extra=""):
    ports = f"[{{name: www, port: 80, targetPort: {target}}}]"
    return f"kind: Service\nmetadata: {{name: {name}}}\nspec: {{selector: {{app: web}}, ports: {ports}, {extra}}}"


def convert(*texts):
    return imported("kubernetes", POD, *texts, options=ROUTED)


@pytest.mark.parametrize(
    "name", [name for name in SAMPLES if name.startswith(("kubernetes", "compose"))]
)
def test_no_sample_gets_a_dynamic_host_port(name):
    result = imported(name.partition("/")[0], text_of(name), options=ROUTED)
    for index in range(len(result.stack.jobs)):
        assert not result.group(index).networks[0].dynamic_ports


@pytest.mark.parametrize(
    ("hook", "jobs"),
    [("test", 1), ("test-success", 1), ("pre-delete", 1), ("test, post-install", 2)],
)
def test_only_the_hooks_of_an_install_or_upgrade_are_imported(hook, jobs):
    metadata = f"{{name: hook, labels: {{app: web}}, annotations: {{helm.sh/hook: '{hook}'}}}}"
    result = convert(
        service(), f"kind: Pod\nmetadata: {metadata}\nspec: {{containers: [{{name: c, image: i}}]}}"
    )
    assert (len(result.stack.jobs), result.missing) == (jobs, [])
    assert [index for index in range(jobs) if result.group(index).services] == [0]
    assert result.group().shutdown_delay == 7e9


def test_a_service_account_with_a_role_is_a_blocker():
    result = convert("kind: RoleBinding\nmetadata: {name: r}\nsubjects: [{name: web}]")
    assert result.blockers == ["Pod/web spec.serviceAccountName"]


def test_a_port_with_two_targets_never_leads_to_the_wrong_one():
    group = convert(service(), service("zadmin", 9090)).group()
    assert parse_port_aliases(group.meta[PORT_ALIASES_KEY]) == [("tcp", 80, 8080)]
    ports = {row.name: row.port_label for row in group.services}
    [upstream] = [upstream for row in group.services for upstream in row.upstreams]
    assert (upstream.local_bind_port, ports[upstream.destination_name]) == (80, "9090")
    assert "zadmin" not in ports


@pytest.mark.parametrize(
    ("peer", "allowed"),
    [
        ("podSelector: {}", ["default/*"]),
        ("namespaceSelector: {}", ["*"]),
        ("namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}", ["shop/*"]),
        ("namespaceSelector: {}, podSelector: {matchLabels: {app: web}}", ["default/web"]),
    ],
)
def test_a_network_policy_can_admit_other_imports(peer, allowed):
    policy = (
        f"kind: NetworkPolicy\nmetadata: {{name: p}}\nspec: {{ingress: [{{from: [{{{peer}}}]}}]}}"
    )
    assert convert(policy).job().network_policy.allow_from == allowed


@pytest.mark.parametrize(
    ("spec", "name", "expected"),
    [
        ("", "web", [("10.159.0.1", 80)]),
        ("", "_www._tcp.web", [("10.159.0.1", 80)]),
        ("", "_www._udp.web", None),
        ("clusterIP: None", "_www._tcp.web", [("10.160.0.2", 8080)]),
        ("clusterIP: None", "first.web", [("10.160.0.2", 0)]),
        ("clusterIP: None", "second.web", None),
        (
            "clusterIP: None, publishNotReadyAddresses: true",
            "web",
            [("10.160.0.2", 8080), ("10.160.0.3", 8080)],
        ),
    ],
)
def test_services_have_kubernetes_dns_records(spec, name, expected):
    [block] = convert(service(extra=spec)).group().services
    instances = [
        ProxiedInstance(
            id=ip, address=ip, alloc_address=ip, port=1, tags=block.tags, failing=failing
        )
        for ip, failing in (("10.160.0.2", False), ("10.160.0.3", True))
    ]
    registered = ProxiedService(
        namespace="default", name=block.name, virtual_address="10.159.0.1", instances=instances
    )
    entry = Directory([registered]).find("cluster", (*name.split("."), "default", "svc"), "")
    assert (entry and [location[:2] for location in entry.places]) == expected


@given(st.lists(st.sampled_from(["tcp/", "udp/", "=", "0", "80", "99999", " ", "-j", "\n"])))
def test_any_port_aliases_are_valid_or_rejected(parts):
    with contextlib.suppress(ValueError):
        for protocol, *ports in parse_port_aliases("".join(parts)):
            assert protocol in ("tcp", "udp")
            assert all(0 < port < 65536 for port in ports)


@pytest.mark.parametrize(("claim", "is_blocked"), [("data-db-0", True), ("data-db-old", False)])
def test_a_claim_that_kubernetes_would_give_to_an_instance_is_a_blocker(claim, is_blocked):
    container = "{name: db, image: i, volumeMounts: [{name: data, mountPath: /data}]}"
    spec = f"{{template: {{spec: {{containers: [{container}]}}}}, volumeClaimTemplates: [{{metadata: {{name: data}}}}]}}"
    result = convert(
        f"kind: StatefulSet\nmetadata: {{name: db}}\nspec: {spec}",
        f"kind: PersistentVolumeClaim\nmetadata: {{name: {claim}}}",
    )
    assert result.blockers == ["StatefulSet/db spec.volumeClaimTemplates[0]"] * is_blocked
