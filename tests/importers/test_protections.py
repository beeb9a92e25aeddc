"""When an import cannot apply a protection, what it protects stays closed."""

import json

import pytest

from nomadpy.models.network.middleware import REFUSE_ALL
from nomadpy.server.networking.ingress.job_routes import job_routes
from tests.importers.test_kubernetes import ingress, k8s, obj, pod, reasons, service
from tests.support.import_samples import imported

HOST = "a.example.org"
ADMIN = f"Host(`{HOST}`) && PathPrefix(`/admin`)"
SITE = {"image": "i", "x-nomadpy-expose": [f"{HOST}:80", "b.example.org:80"]}


def outcomes(result, *paths, host=HOST):
    jobs = map(result.job, range(len(result.stack.jobs)))
    table = {p: route for job in jobs for _, route in job_routes(job, ()) for p in route.prefixes}

    def outcome(path):
        route = table[max(filter(f"{host}{path}/?".startswith, table), key=len)]
        return (
            "refused" if REFUSE_ALL in route.middleware else "login" if route.middleware else "open"
        )

    return " ".join(map(outcome, paths))


def labels(rule, middleware="basicauth.usersfile=/users"):
    return [
        "traefik.enable=true",
        "traefik.http.services.s.loadbalancer.server.port=80",
        f"traefik.http.routers.r.rule={rule}",
        "traefik.http.routers.r.middlewares=m",
        f"traefik.http.middlewares.m.{middleware}",
    ]


def compose(**services):
    return imported(
        "compose", json.dumps({"services": services}), options={"compose_semantics": True}
    )


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        (ADMIN, "open refused refused"),
        (f"{ADMIN} && !ClientIP(`10.0.0.0/8`)", "open refused refused"),
        ("PathPrefix(`/admin`)", "open refused refused"),
        (f"Host(`{HOST}`) && Path(`/admin.php`)", "open open refused"),
        (f"Host(`{HOST}`) && PathRegexp(`^/admin/?`)", "open refused refused"),
        (f"Host(`{HOST}`) && PathRegexp(`php`)", "refused refused refused"),
        (f"Host(`{HOST}`)", "refused refused refused"),
        ("Host(", "refused refused refused"),
        ("Host(`other.example.org`)", "open open open"),
    ],
)
def test_a_blocked_router_keeps_matching(rule, expected):
    result = compose(web=SITE | {"labels": labels(rule)})
    assert outcomes(result, "/", "/admin/users", "/admin.php") == expected
    if HOST in rule:
        assert outcomes(result, "/admin", host="b.example.org") == "open"


@pytest.mark.parametrize(
    "admin",
    [
        {"labels": labels(ADMIN)},
        {"labels": labels(ADMIN)[1:]},
        {"deploy": {"labels": labels(ADMIN)}},
        {"labels": labels(ADMIN), "network_mode": "service:web"},
    ],
)
def test_another_service_does_not_get_the_requests_of_unconverted_labels(admin):
    result = compose(web=SITE, admin={"image": "i", **admin})
    assert outcomes(result, "/", "/admin") == "open refused"
    assert f"requests for {HOST}/admin are refused" in reasons(result)


def test_a_converted_login_covers_every_path_that_it_does_in_traefik():
    result = compose(web=SITE | {"labels": labels(ADMIN, "ipallowlist.sourcerange=10.0.0.0/8")})
    assert outcomes(result, "/", "/admin", "/admin.php") == "open login login"


@pytest.mark.parametrize(
    ("blocked", "expected"),
    [
        (ingress({"nginx.ingress.kubernetes.io/auth-type": "basic"}), "open refused open"),
        (ingress({"kubernetes.io/ingress.class": "nginx-internal"}), "open refused open"),
        (ingress({"traefik.ingress.kubernetes.io/router.entrypoints": "lan"}), "open refused open"),
        (ingress({"x/auth": "on"}, path="/api(/|$)(.*)"), "open refused refused"),
        (ingress(backend={"service": {"name": "deny-all"}}), "open refused open"),
        (ingress(pathType="Exact"), "open open open"),
    ],
)
def test_a_blocked_kubernetes_path_keeps_matching(blocked, expected):
    public = ingress(path="/") | {"metadata": {"name": "public"}}
    result = k8s(blocked, public, service("web"), pod("web"))
    assert outcomes(result, "/", "/api", "/apis") == expected


def is_public(result):
    [proxy] = [entry.proxy for entry in result.group().services if entry.proxy]
    return bool(proxy.publish)


@pytest.mark.parametrize(
    ("spec", "annotations", "expected"),
    [
        ({"loadBalancerSourceRanges": ["0.0.0.0/0"]}, {}, True),
        ({"loadBalancerSourceRanges": ["10.0.0.0/8"]}, {}, False),
        ({"loadBalancerClass": "tailscale"}, {}, False),
        ({}, {"networking.gke.io/load-balancer-type": "Internal"}, False),
        ({}, {"service.beta.kubernetes.io/azure-load-balancer-internal": "true"}, False),
        ({}, {"service.beta.kubernetes.io/azure-load-balancer-internal": "false"}, True),
        ({}, {"service.beta.kubernetes.io/aws-load-balancer-scheme": "internet-facing"}, True),
    ],
)
def test_a_private_load_balancer_is_not_published(spec, annotations, expected):
    balancer = service("web", type="LoadBalancer", **spec)
    balancer["metadata"]["annotations"] = annotations
    assert is_public(k8s(balancer, pod("web"))) == expected


@pytest.mark.parametrize(
    ("rule", "to_hosts", "to_jobs"),
    [
        ({"ports": [{"port": 80}]}, True, True),
        ({"ports": [{"port": 70, "endPort": 90}]}, True, True),
        ({"ports": [{"port": 9100}]}, False, False),
        ({"ports": [{"port": 80, "protocol": "UDP"}]}, False, False),
        ({"from": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]}, True, False),
        ({"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}, False, False),
    ],
)
def test_a_port_is_open_to_everyone_only_if_its_network_policy_says_so(rule, to_hosts, to_jobs):
    policy = obj("NetworkPolicy", "p", spec={"podSelector": {}, "ingress": [rule]})
    result = k8s(policy, service("web", type="LoadBalancer"), pod("web"))
    assert (is_public(result), not result.job().network_policy.isolate) == (to_hosts, to_jobs)


@pytest.mark.parametrize(
    ("label", "value", "expected"),
    [
        ("HAPROXY_GROUP", "external", True),
        ("HAPROXY_GROUP", "internal", False),
        ("HAPROXY_0_AUTH", "realm:ada:hash", False),
        ("HAPROXY_1_AUTH", "realm:ada:hash", True),
        ("HAPROXY_0_HTTP_BACKEND_NETWORK_ALLOWED_ACL", "10.0.0.0/8", False),
    ],
)
def test_a_restricted_marathon_port_is_not_published(label, value, expected):
    app = {"id": "a", "cmd": "x", "portDefinitions": [{"port": 10000}]}
    app["labels"] = {"HAPROXY_0_VHOST": HOST, label: value}
    assert is_public(imported("marathon", json.dumps(app))) == expected
