"""With Compose's semantics, services behave as they do in Docker Compose. tests/e2e/test_up.py compares with it."""

import pytest

from nomadpy.agent.dns.directory import Directory
from nomadpy.importers.inputs import Sandbox
from nomadpy.importers.report import condensed
from nomadpy.importers.stack_storage import Deployed, StackStorage
from nomadpy.importers.target import Cluster
from nomadpy.jobspec.docker_needs import CAPS, VOLUMES, needs_of
from nomadpy.models.jobs.preview import preview_name
from nomadpy.models.nodes.proxy import ProxiedService
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.stacks.building.previews import allow_outside
from nomadpy.stacks.cluster import unmet
from tests.support.import_samples import imported

ROUTE = "traefik.enable=true, 'traefik.http.routers.r.rule=Host(`a.example`)'"
TRAEFIK = "t: {image: 'traefik:3', ports: ['80:80'], volumes: ['/run/docker.sock:/run/docker.sock']"


def project(text, files=None, **options):
    return imported("compose", text, files=files, options={"compose_semantics": True, **options})


def service(fields, extra="", **options):
    return project(f"services:\n  a: {{image: i, {fields}}}\n  {extra}", **options)


def report(result):
    return "\n".join(map(str, result.report))


def routes(result):
    return [
        (service.port_label, service.ingress)
        for service in result.group().services
        if service.ingress
    ]


@pytest.mark.parametrize(
    ("fields", "kind", "attempts", "on_interruption"),
    [
        ("", "batch", 0, "recover"),
        ("restart: 'no'", "batch", 0, "fail"),
        ("restart: 'on-failure:2'", "batch", 2, "recover"),
        ("ports: [80]", "service", 10, None),
        ("healthcheck: {test: x}", "service", 10, None),
        (f"labels: [{ROUTE}], expose: [80]", "service", 10, None),
        ("ports: [80], restart: 'no'", "service", 0, "fail"),
        ("restart: unless-stopped", "service", 10, None),
        ("deploy: {restart_policy: {delay: 1s}}", "service", 10, None),
    ],
)
def test_restart_defaults_depend_on_whether_a_service_serves(
    fields, kind, attempts, on_interruption
):
    result = service(fields)
    assert result.group().on_interruption == on_interruption
    assert (result.job().type, result.group().restart_policy.attempts) == (kind, attempts)


def test_only_swarm_restarts_unhealthy_services_and_this_is_reported():
    text = "services: {a: {image: i, healthcheck: {test: x}}}"
    swarm = imported("compose", text)
    assert swarm.group().services[0].checks[0].check_restart
    assert "a failing check restarts the task" in report(swarm)
    assert "it restarts whenever it exits" in report(swarm)
    assert project(text).group().services[0].checks[0].check_restart is None


@pytest.mark.parametrize(("mount", "canaries"), [("v:/v:ro", 1), ("v:/v", 0), ("/srv:/v", 0)])
def test_two_versions_never_write_to_the_same_data(mount, canaries):
    result = service(f"ports: [80], volumes: ['{mount}']", "\nvolumes: {v: }")
    assert result.group().update.canary == canaries


@pytest.mark.parametrize(
    ("deploy", "canaries", "reverts"),
    [
        ("", 0, False),
        ("replicas: 2", 1, True),
        ("update_config: {order: start-first}", 1, True),
        ("update_config: {order: start-first, failure_action: pause}", 1, False),
        ("replicas: 2, update_config: {order: stop-first}", 0, True),
        ("update_config: {order: stop-first}", 0, False),
    ],
)
def test_a_service_that_can_share_its_volume_overlaps_and_rolls_back(deploy, canaries, reverts):
    fields = f"x-nomadpy-expose: 'a.example:80', volumes: ['v:/v'], deploy: {{{deploy}}}"
    result = service(fields, "\nvolumes: {v: }")
    assert (result.group().update.canary, result.group().update.auto_revert) == (canaries, reverts)
    assert ("x-nomadpy-shared: true" in report(result)) == (not deploy)


@pytest.mark.parametrize(
    ("fields", "borrow_mb", "expected"),
    [
        ("", 4096, (64, 4096, 4096, 1000)),
        ("", 0, (1024, 0, None, None)),
        ("mem_limit: 32m", 4096, (32, 0, None, None)),
    ],
)
def test_memory_is_borrowed_only_where_no_quota_counts_it(fields, borrow_mb, expected):
    task = service(fields, cluster=Cluster(borrow_mb=borrow_mb)).group().tasks[0]
    limits = [task.config.get(key) for key in ("memory_hard_limit", "oom_score_adj")]
    assert (task.resources.memory_mb, task.resources.memory_max_mb, *limits) == expected


def test_every_name_of_a_service_resolves_through_the_stacks_search_domain():
    group = service("container_name: My_A, hostname: a.example, expose: [80]").group()
    directory = Directory(
        ProxiedService(namespace="default", name=service.name, virtual_address="10.159.0.1")
        for service in group.services
    )
    [domain] = group.networks[0].dns.searches
    for name in ("a", "my_a", "a.example"):
        assert directory.find("virtual", tuple(f"{name}.{domain}".split(".")[:-2]), "").places
    assert not group.networks[0].dynamic_ports


def test_without_the_cluster_network_the_reachable_ports_are_reported():
    result = service("expose: [80]", "b: {image: i}", cluster=Cluster(network=False))
    assert "only on these ports: 80" in report(result)
    assert result.job().network_policy is None


def test_services_connect_only_within_their_networks():
    result = project(
        "networks: {front: , back: {internal: true}}\nservices:\n  a: {image: i, networks: [front]}\n"
        "  b: {image: i, networks: [front, back]}\n  c: {image: i, networks: [back]}"
    )
    policies = [result.job(at).network_policy for at in range(3)]
    assert [
        (policy.isolate, policy.allow_from, policy.egress is not None) for policy in policies
    ] == [
        (True, ["default/s-b"], False),
        (True, ["default/s-a", "default/s-c"], False),
        (True, ["default/s-b"], True),
    ]


def test_traefik_labels_become_a_route_and_replace_traefik():
    port = "traefik.http.services.x.loadbalancer.server.port=81, traefik.http.routers.r.service=x"
    result = service(f"labels: [{ROUTE}, {port}], depends_on: [t]", f"{TRAEFIK}}}")
    [(label, route)] = routes(result)
    assert (label, route.host_names, len(result.stack.jobs)) == ("81", ["a.example"], 1)


def test_a_route_to_an_https_port_opts_out_of_verification():
    scheme = "traefik.http.services.x.loadbalancer.server.scheme=https"
    port = "traefik.http.services.x.loadbalancer.server.port=81, traefik.http.routers.r.service=x"
    for labels, opts_out in ((port, False), (f"{port}, {scheme}", True)):
        result = service(f"labels: [{ROUTE}, {labels}], depends_on: [t]", f"{TRAEFIK}}}")
        assert ("nomadpy.ingress.unverified-backend" in str(result.stack.jobs)) == opts_out


@pytest.mark.parametrize(
    ("label", "extra"),
    [
        ("traefik.http.routers.r.middlewares=m, traefik.http.middlewares.m.plugin.x=y", ""),
        ("traefik.http.routers.r.entrypoints=internal", ""),
        ("x=y", f"{TRAEFIK}, command: --entrypoints.web.http.middlewares=auth}}"),
    ],
)
def test_protection_that_cannot_be_honored_blocks_the_route(label, extra):
    result = service(f"expose: [80], labels: [{ROUTE}, {label}]", extra)
    assert not routes(result)
    assert "services.a.labels: not imported: the route is blocked" in report(result)


def test_middleware_labels_of_any_service_become_middleware_blocks():
    defined = "traefik.http.middlewares"
    result = service(
        f"expose: [80], labels: [{ROUTE}, 'traefik.http.routers.r.middlewares=sso@docker,old,h,lan@file',"
        " traefik.http.routers.r.tls.certresolver=le]",
        f"b: {{image: i, labels: ['{defined}.sso.forwardauth.address=http://b:9091/verify',"
        f" '{defined}.old.redirectregex.regex=/old/(.*)', '{defined}.old.redirectregex.replacement=/$${{1}}',"
        f" {defined}.h.headers.stsSeconds=60, {defined}.h.headers.customResponseHeaders.Server=]}}",
    )
    [(_, route)] = routes(result)
    sso, old, headers, lan = route.middleware
    assert f'"{sso.forward_auth.service}"' in result.stack.jobs[1].text
    assert (old.redirect.replacement, lan.use) == ("/${1}", ["lan"])
    assert (headers.hsts.header, headers.response_headers) == ("max-age=60", {"server": ""})
    assert route.timeout == 86_400 * 10**9
    assert "certificate comes from the cluster's CA" in report(result)
    assert "uses the cluster's ACME settings, if it has any" in report(result)


def test_a_shared_network_is_one_group_and_an_unknown_one_is_an_error():
    result = service(
        "network_mode: 'container:vpn', restart: always", "b: {image: i, container_name: vpn}"
    )
    assert [task.name for task in result.group().tasks] == ["b", "a"]
    with pytest.raises(InvalidRequestError, match="must name a service of this project"):
        service("network_mode: 'container:vpn'")


def test_an_included_project_has_its_own_directory_and_variables():
    files = {
        "db/c.yaml": "services: {db: {image: i, env_file: e, environment: [A=$A, B]}}",
        "db/.env": "A=1\nB=2",
        "db/e": "C=3",
    }
    assert project("include: [db/c.yaml]", files).env() == {"A": "1", "B": "2", "C": "3"}
    overridden = project("include: [db/c.yaml]\nservices: {db: {environment: {A: 4}}}", files)
    assert overridden.env() == {"A": "4", "B": "2", "C": "3"}
    with pytest.raises(InvalidRequestError, match="forms a cycle"):
        project("include: [file0]")


def test_a_build_gets_its_arguments():
    sources = []
    build = "build: {context: web, dockerfile: D, target: t, args: [A=1, UNSET]}"
    result = service(build, provide_image=lambda source: sources.append(source) or "built")
    assert sources[0].build == ("--target=t", "--build-arg=A=1", "--file=web/D", "--", "web")
    assert (result.group().tasks[0].config["image"], result.missing) == ("built", [])


def test_a_build_gets_its_secrets_and_the_services_that_it_builds_on():
    text = """
services:
  web: {build: {additional_contexts: {base: "service:base"}, secrets: [a, {source: b, target: t}]}}
  base: {build: {context: base}, image: "base:1", profiles: [build]}
secrets: {a: {file: "a,b"}, b: {environment: TOKEN}}
"""
    sources = []
    options = {"provide_image": lambda s: sources.append(s) or "built", "is_file": "a,b".__eq__}
    project(text, {".env": "TOKEN=hunter2"}, **options)
    [web] = sources
    assert web.build[:3] == (
        '--secret="id=a","src=a,b"',
        '--secret="id=t","env=NOMADPY_BUILD_SECRET_1"',
        "--build-context=base=docker-image://base:1",
    )
    assert web.secrets == (("NOMADPY_BUILD_SECRET_1", "hunter2"),)
    assert [base.tag for base in web.bases] == ["base:1"]
    assert any("secrets" in str(field) for field in project(text, **options).missing)
    for name, error in ("web", "forms a cycle"), ("other", "not a service"):
        with pytest.raises(InvalidRequestError, match=error):
            project(text.replace("service:base", f"service:{name}"), **options)


def test_a_project_directory_is_a_volume_a_copy_or_reported():
    listed = {"new": [], "conf": ["x/y"], "db": ["rows"]}
    result = service(
        "volumes: ['./new:/new', './conf:/conf:ro', './db:/db']",
        files={"conf/x/y": "1", "db/rows": "\0"},
        list_files=listed.get,
    )
    assert sorted(result.group().volumes) == ["s-dir-new", "s-host-paths"]
    assert result.group().tasks[0].templates[0].dest_path.endswith("/x/y")
    assert result.missing == ["services.a.volumes[2]"]


@pytest.mark.parametrize("placeholder", [".gitkeep", ".keep", ".gitignore"])
def test_a_directory_with_only_a_placeholder_keeps_its_data(placeholder):
    result = service(
        "volumes: ['./data:/data']",
        files={f"data/{placeholder}": ""},
        list_files={"data": [placeholder]}.get,
    )
    assert list(result.group().volumes) == ["s-dir-data"]


def test_the_error_for_forbidden_options_has_the_settings_that_allow_them():
    fields = "cap_add: [NET_ADMIN, CHOWN], volumes: ['/srv:/srv'], devices: ['/dev/fuse']"
    result = service(fields)
    assert "needs net_admin in allow_caps" in report(result)
    expected = [("s-a", list(needs_of(result.group().tasks[0].config)))]
    error = unmet(expected, [{CAPS: "chown"}, {CAPS: "chown", VOLUMES: "true"}])
    assert 'allow_privileged = true\n      allow_caps = ["chown", "net_admin"]\n    }' in error
    assert 'allowed_paths = ["/srv"]' in unmet(expected, [{CAPS: "all"}])
    allowing = {CAPS: "all", VOLUMES: "true", "driver.docker.privileged.enabled": "true"}
    assert not unmet(expected, [{CAPS: ""}, allowing])


def test_an_override_file_can_replace_and_remove_settings():
    base = "services: {a: {image: i, ports: ['80:80'], environment: [A=1, B=2]}, b: {image: i}}"
    override = (
        "services: {a: {ports: !override ['81:80'], environment: {A: !reset null}}, b: !reset {}}"
    )
    result = imported("compose", base, override, options={"compose_semantics": True})
    assert [row.proxy.port for row in result.group().services if row.proxy] == [81]
    assert (result.env(), len(result.stack.jobs)) == ({"B": "2"}, 1)


def test_a_deployed_service_keeps_its_memory_reservation():
    storage = StackStorage(Deployed(reserved_mb={"a": 300}))
    result = service("", "b: {image: i}", cluster=Cluster(True, 512), storage=lambda _: storage)
    assert [result.group(at).tasks[0].resources.memory_mb for at in (0, 1)] == [300, 64]


def test_unset_pass_through_variables_take_one_line_of_the_report():
    result = service(f"mem_limit: 32m, environment: {[f'V{number}' for number in range(400)]}")
    [line] = condensed(result.report)
    assert str(line).endswith("V10 and 389 more)")


@pytest.mark.parametrize(
    ("path", "is_met"), [("/srv/a/b", True), ("/srv/ab", False), ("/srv/a/..", False)]
)
def test_an_allowed_directory_covers_only_the_paths_below_it(path, is_met):
    [need] = needs_of({"volumes": [f"{path}:/data"]})
    assert need.is_met({"driver.docker.volumes.allowed_paths": "/media,/srv/a"}) == is_met


def test_the_first_of_two_includes_wins_as_in_compose():
    files = {name: f"services: {{db: {{image: i, environment: [A={name}]}}}}" for name in "ab"}
    assert project("include: [a, b]", files).env() == {"A": "a"}


def test_a_service_is_exposed_on_a_host_name_without_labels():
    for fields in (
        "x-nomadpy-expose: 'A.example:81'",
        "expose: [81], x-nomadpy-expose: [a.example]",
    ):
        result = service(fields)
        ((port, ingress),) = routes(result)
        assert (port.lstrip("p"), ingress.host_names) == ("81", ["a.example"])
        assert result.job().type == "service"


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ("a.example", "needs the port"),
        ("a.example, expose: [1, 2]", "needs the port"),
        ("'https://a.example'", "HOST:CONTAINER_PORT"),
        ("'a.example:70000'", "HOST:CONTAINER_PORT"),
        ("8080", "HOST:CONTAINER_PORT"),
        ("a.example, ports: ['80:80']", "which the ingress needs"),
    ],
)
def test_a_host_name_that_cannot_be_served_is_rejected(value, error):
    with pytest.raises(InvalidRequestError, match=error):
        service(f"x-nomadpy-expose: {value}")


def preview(fields, volume="{}", **options):
    name = preview_name("shop", "a-branch-with-a-long-name" * 4)
    text = f"services: {{a: {{image: i, {fields}}}}}\nvolumes: {{v: {volume}}}"
    return name, project(text, name=name, **options)


def test_a_preview_shares_no_host_name_port_or_volume_with_the_original():
    fields = f"ports: ['81:81'], labels: [{ROUTE}], x-nomadpy-expose: b.example, volumes: ['v:/v']"
    name, result = preview(fields, f"{{name: {'production' * 9}}}")
    hosts = [host for _, ingress in routes(result) for host in ingress.host_names]
    assert hosts == [f"{name}.a.example", f"{name}.b.example"]
    assert not any(block.proxy and block.proxy.publish for block in result.group().services)
    (volume,) = result.group().volumes.values()
    assert volume.source.startswith(f"{name}-")


@pytest.mark.parametrize(
    "fields", ["volumes: ['v:/v']", "volumes: ['/srv:/v']", "network_mode: host"]
)
def test_a_preview_cannot_write_to_shared_storage_or_use_the_host_network(fields):
    with pytest.raises(InvalidRequestError, match="override file"):
        preview(fields, "{external: true}")


def test_a_stored_secret_replaces_the_environment_variable_that_compose_uses():
    result = service("environment: [URL=local], x-nomadpy-secret-env: [URL]")
    (task,) = result.group().tasks
    assert task.env == {"URL": "${secret.supplied.URL}"}
    assert [secret.path for secret in task.secrets] == [f"nomad/jobs/{result.job().id}"]
    with pytest.raises(InvalidRequestError, match="name of an environment variable"):
        service("x-nomadpy-secret-env: ['a}b']")


@pytest.mark.parametrize(
    ("setting", "is_outside"),
    [
        ("URL=postgresql+asyncpg://app:hunter2@db.example.org:5432/shop", True),
        ("URL=redis://10.0.0.5", True),
        ("DB_HOST=db.example.org", True),
        ("URL=postgres://app.user:hunter2@a/shop", False),
        ("URL=postgres://app:hunter2@billing-db/shop", True),
        ("DB_HOST=localhost", False),
        ("URL=https://api.example.org", False),
        ("DB_HOST=127.0.0.1", False),
        ("DB_HOST=db.example.org:5432", True),
        ("ELASTICSEARCH_URL=https://search.example.org", True),
        ("DSN=Host=db.example.org;Database=shop;Password=hunter2", True),
        ("DATABASE_URL=shop.db", False),
        ("DATABASE_URL=sqlite:///data/shop.db", False),
        ("DATABASE_URL=file:./dev.db", False),
        ("DB_HOST=/var/run/postgresql", False),
    ],
)
def test_a_preview_is_rejected_if_a_variable_leads_to_an_outside_database(setting, is_outside):
    fields = f"environment: ['{setting}']"
    assert "outside this project" not in report(service(fields))
    if not is_outside:
        assert "outside this project" not in report(preview(fields)[1])
        return
    for sandbox in (None, Sandbox(is_open=True)):
        with pytest.raises(
            InvalidRequestError, match=f"{setting.partition('=')[0]} names"
        ) as error:
            preview(fields, sandbox=sandbox)
        assert "hunter2" not in error.value.message
    allowed = allow_outside(Sandbox(), ["network", error.value.message.split()[-1]])
    assert "outside this project" not in report(preview(fields, sandbox=allowed)[1])


def test_a_preview_connects_only_to_what_is_allowed_and_needs_the_cluster_network_for_that():
    sandbox = allow_outside(Sandbox(), ["198.51.100.0/24"])
    fields = "environment: [DB_HOST=198.51.100.7]"
    _, result = preview(fields, sandbox=sandbox, cluster=Cluster(True))
    assert result.job().network_policy.egress.allow == ["198.51.100.0/24"]
    with pytest.raises(InvalidRequestError, match="network enable"):
        preview(fields, sandbox=sandbox, cluster=Cluster(False))


@pytest.mark.parametrize(
    ("content", "has_outside_database"),
    [
        ("postgres://app:hunter2@db.example.org/shop\n", True),
        ('[db]\r\nurl = "mysql://app:hunter2@10.0.0.5:3306/shop"\r\n', True),
        ("postgres://app:hunter2@a/shop", False),
        ("hunter2", False),
    ],
)
def test_a_preview_names_the_files_whose_database_it_cannot_reach(content, has_outside_database):
    compose = "services: {a: {image: i, secrets: [db]}}\nsecrets: {db: {file: db.txt}}"
    files = {"db.txt": content}
    text = report(project(compose, files, name=preview_name("shop", "login")))
    assert ("/run/secrets/db is outside this project" in text) == has_outside_database
    assert "hunter2" not in text
    assert "preview" not in report(project(compose, files))


@pytest.mark.parametrize(
    ("fields", "peer", "is_dnsrr"),
    [
        ("deploy: {endpoint_mode: dnsrr}", "image: i", True),
        ("command: redis-server", "image: i", False),
        ("command: redis-server", "image: 'bitnami/redis-sentinel:7'", True),
        ("command: valkey-server", "image: i, command: valkey-server /s.conf --sentinel", True),
        ("command: redis-server", "image: i, command: 'app --at redis-sentinel:26379'", False),
        (
            "command: redis-server",
            "image: redis-sentinel, command: --announce-hostnames yes",
            False,
        ),
        ("command: redis-server, deploy: {endpoint_mode: vip}", "image: redis-sentinel", False),
        ("command: app", "image: redis-sentinel", False),
    ],
)
def test_a_name_resolves_to_instances_on_request_or_for_sentinel(fields, peer, is_dnsrr):
    result = service(fields, f"b: {{{peer}}}")
    assert ("nomadpy.dnsrr" in result.group().services[0].tags) == is_dnsrr
    assert ("endpoint_mode" in report(result)) == ("vip" in fields)


def test_sentinels_servers_never_overlap_and_a_swarm_stack_is_told_to_use_dnsrr():
    text = "services: {a: {image: bitnami/redis}, b: {image: bitnami/redis-sentinel}}"
    assert not project(text).group().update.canary
    swarm = imported("compose", text, options={"joins_network": lambda *_: True})
    assert "set deploy.endpoint_mode to dnsrr" in report(swarm)


def test_dnsrr_is_reported_without_the_cluster_network():
    result = service("deploy: {endpoint_mode: dnsrr}", cluster=Cluster(network=False))
    assert "in the cluster network, dnsrr" in report(result)


def test_a_service_in_an_inactive_profile_is_admitted_to_its_networks():
    tools = "b: {image: i, profiles: [p]}\n  c: {image: i, profiles: [p], networks: [n]}"
    (caller,) = service("", tools).job().network_policy.allow_from
    assert caller.endswith("-b")


def test_a_dependency_without_known_ports_drains_before_it_stops():
    result = service("restart: always", "b: {image: i, restart: always, depends_on: [a]}")
    assert result.group(0).shutdown_delay
    assert not result.group(1).shutdown_delay
