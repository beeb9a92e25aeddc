"""Settings of Kubernetes, Marathon, Chronos and ECS that a run of the samples does not show."""

import json

import pytest

from nomadpy.models.nodes.node import FEATURES, FEATURES_ATTRIBUTE, Node
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.scheduler.placement.feasibility import failed_constraint
from tests.support.import_samples import Imported, imported, sample, text_of


def changed(name: str, old: str, new: str) -> Imported:
    assert old in text_of(name)
    return sample(name, text_of(name).replace(old, new))


def test_a_deployment_keeps_its_probes_resources_and_autoscaler() -> None:
    result = sample("kubernetes/web.yaml")
    group, periodic = result.group(), result.job(1).periodic
    ready, alive = group.services[0].checks
    assert (ready.check_restart, ready.header, alive.check_restart.limit) == (
        None,
        {"X-Probe": ["ready"]},
        3,
    )
    task = group.tasks[0]
    assert (task.resources.cpu, task.resources.memory_mb, task.config["memory_hard_limit"]) == (
        50,
        16,
        32,
    )
    assert (group.scaling.min, group.scaling.max) == (1, 3)
    assert "avg_cpu-allocated" in str(group.scaling.policy)
    assert (periodic.specs, periodic.time_zone, periodic.prohibit_overlap) == (
        ["30 2 * * *"],
        "Europe/Berlin",
        True,
    )


def test_each_member_of_a_stateful_set_has_its_volume() -> None:
    result = sample("kubernetes/stateful.yaml")
    assert [volume.names for volume in result.stack.volumes] == [
        {"data-store[0]"},
        {"data-store[1]"},
    ]
    assert result.group().availability.min_up == "1"


def test_short_name_resolves_only_in_the_same_namespace() -> None:
    result = changed("kubernetes/web.yaml", "{name: visit}", "{name: visit, namespace: other}")
    hosts = [host.partition(":")[0] for host in result.group(1).tasks[0].config["extra_hosts"]]
    assert ("site" in hosts, "site.default" in hosts) == (False, True)
    assert result.group(1).services[0].upstreams[0].destination_namespace == "default"


def test_marathon_keeps_its_capacity_dependencies_and_whole_matches() -> None:
    update = changed("marathon/docker.json", '"mem"', '"instances": 10, "mem"').group().update
    assert (update.max_parallel, update.canary) == (5, 2)
    assert [dependency.job for dependency in sample("marathon/group.json").group(1).depends_on] == [
        "market-back-prices"
    ]
    assert '"^(?:client-[0-9])$"' in sample("marathon/command.json").stack.jobs[0].text


def test_the_time_zone_of_a_chronos_job_wins_over_the_offset_of_its_start() -> None:
    periodic = sample("chronos/monthly.json").job().periodic
    assert (periodic.specs, periodic.time_zone) == (["R/2026-01-31T18:00:00/P1M"], "Europe/Berlin")
    assert sample("chronos/listed.json").job().periodic.specs == ["R/2026-01-01T00:00:15Z/P1W"]


@pytest.mark.parametrize(
    ("period", "groups", "waits"), [("P1D", "bac", ["", ""]), ("PT1H", "bc", ["a", ""])]
)
def test_a_job_with_two_scheduled_parents_runs_with_the_slower_one(
    period: str, groups: str, waits: list[str]
) -> None:
    jobs = [
        {"name": "a", "command": "x", "schedule": f"R/2026-01-01/{period}"},
        {"name": "b", "command": "x", "schedule": "R/2026-01-01/P1D"},
        {"name": "c", "command": "x", "parents": ["a", "b"]},
    ]
    job = imported("chronos", json.dumps(jobs)).job(-1)
    assert [group.name for group in job.task_groups] == list(groups)
    assert [dependency.job for dependency in job.task_groups[-1].depends_on] == waits


def test_containers_of_an_ecs_task_share_its_resources_and_keep_their_order() -> None:
    tasks = sample("ecs/ordered.json").group().tasks
    assert [
        (task.name, task.lifecycle and task.lifecycle.sidecar, task.leader) for task in tasks
    ] == [
        ("fill", False, False),
        ("server", True, False),
        ("client", None, True),
    ]
    assert {(task.resources.memory_mb, task.config["memory_hard_limit"]) for task in tasks} == {
        (32, 96)
    }
    resources = sample("ecs/fargate.json").group().tasks[0].resources
    assert (resources.cpu, resources.memory_mb) == (250, 512)


def test_a_circuit_breaker_rolls_back_without_waiting_for_the_progress_deadline() -> None:
    update = sample("ecs/fargate.json").group().update
    assert (update.auto_revert, update.progress_deadline) == (True, 0)


@pytest.mark.parametrize(
    ("name", "old", "new", "message"),
    [
        ("kubernetes/job.yaml", "32Mi", "32m", "a lowercase m means thousandths"),
        ("kubernetes/secrets.yaml", "AP8KgA==", "s3cret!", "key.bin is not valid base64"),
        ("kubernetes/secrets.yaml", "key: password", "key: pw", 'requires key "pw"'),
        (
            "kubernetes/web.yaml",
            "targetPort: http",
            "targetPort: web",
            "name of a container port",
        ),
        (
            "marathon/command.json",
            '"portIndex": 0',
            '"portIndex": 1',
            "port that does not exist",
        ),
        ("marathon/command.json", "1.15\n}", "1.15\n}{}", "file0"),
        ("marathon/docker.json", '"tcp"', '"http"', "protocol must be one of tcp"),
        ("chronos/repeat.json", "PT1H", "P1H", "hours, minutes, and seconds go after the T"),
        ("chronos/graph.json", '["extract"]', '["publish"]', "form a cycle"),
        ("chronos/docker.json", "0.05", "0,05", "cpus must be a number"),
        (
            "ecs/connect.json",
            "rates:1",
            "other:1",
            "add the file that contains that task definition",
        ),
    ],
)
def test_error_names_the_problem(name: str, old: str, new: str, message: str) -> None:
    with pytest.raises(InvalidRequestError, match=message) as caught:
        changed(name, old, new)
    assert "s3cret" not in caught.value.message


def test_an_app_waits_for_a_dependency_that_is_not_in_the_files() -> None:
    result = changed("marathon/group.json", "../back", "missing")
    assert [dependency.job for dependency in result.group(1).depends_on] == ["market-missing"]
    assert "is not in the imported files" in result.report[-1].reason


def test_a_job_whose_schedule_is_switched_off_keeps_its_count() -> None:
    for job in (
        changed("chronos/repeat.json", '"async": false', '"disabled": true').job(),
        changed("kubernetes/web.yaml", "concurrencyPolicy: Forbid", "suspend: true").job(1),
    ):
        assert (job.periodic.enabled, job.task_groups[0].count) == (False, 1)


@pytest.mark.parametrize("word", ["Caf\u00e9", "Cafe\u0301"])
def test_a_name_produces_one_job_however_its_accents_are_encoded(word: str) -> None:
    assert changed("chronos/repeat.json", "Hourly", word).job().id == "cafe-report"


def ecs_task(*containers: dict[str, object], **kwargs: object) -> str:
    specs = [{"image": "i", "memory": 64, **container} for container in containers]
    return json.dumps({"family": "w", "containerDefinitions": specs, **kwargs})


POD = "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: i, %s}], %s}}"


@pytest.mark.parametrize(
    ("format_", "text"),
    [
        ("marathon", '{"id": "a", "cmd": "x", "taskKillGracePeriodSeconds": 30}'),
        ("compose", "services: {a: {image: i, stop_grace_period: 30s}}"),
        ("ecs", ecs_task({"name": "a", "stopTimeout": 30})),
        ("kubernetes", POD % ("", "terminationGracePeriodSeconds: 30")),
    ],
)
def test_capped_grace_period_is_reported(format_: str, text: str) -> None:
    assert "max_kill_timeout" not in str(imported(format_, text.replace("30", "86400")).report)
    assert "max_kill_timeout" in str(imported(format_, text.replace("30", "86401")).report)


@pytest.mark.parametrize(
    "held", [{"revision": 4}, {"taskDefinitionArn": "arn:aws:ecs:r:1:task-definition/w:4"}]
)
def test_another_revision_of_a_task_definition_is_reported(held: dict[str, object]) -> None:
    for requested, missing in (("w:3", ["taskDefinition"]), ("w:4", []), ("w", [])):
        service = json.dumps({"serviceName": "w", "taskDefinition": requested})
        assert imported("ecs", ecs_task({"name": "a"}, **held), service).missing == missing


def test_an_ecs_container_that_waits_longer_here_is_reported() -> None:
    needs = [{"containerName": "wait", "condition": "SUCCESS"}]
    text = ecs_task({"name": "db"}, {"name": "wait"}, {"name": "app", "dependsOn": needs})
    late = [row.path for row in imported("ecs", text).report if "exit of wait" in row.reason]
    assert late == ["containerDefinitions[0]"]


@pytest.mark.parametrize(
    ("format_", "text", "message"),
    [
        (
            "compose",
            "services: {a: {image: i, volumes: [a_b:/x, a-b:/y]}}\nvolumes: {a_b: , a-b: }",
            'the volume "s-a-b"',
        ),
        ("compose", "services: {a_b: {image: i}, a-b: {image: i}}", 'both become job "s-a-b"'),
        (
            "compose",
            "services: {a: {image: i, expose: [1, 2]}, a-2: {image: i, expose: [3]}}",
            'the service "s-a-2"',
        ),
        (
            "compose",
            "services: {a: {image: i, secrets: [k], configs: [k]}}\nsecrets: {k: {external: true}}\nconfigs: {k: {external: true}}",
            'the secret "k"',
        ),
        (
            "kubernetes",
            POD
            % (
                "volumeMounts: [{name: v, mountPath: /x}, {name: w, mountPath: /y}]",
                "volumes: [{name: v, persistentVolumeClaim: {claimName: v.a-b}}, {name: w, persistentVolumeClaim: {claimName: v-a-b}}]",
            ),
            'the volume "v-a-b"',
        ),
        ("ecs", ecs_task({"name": "a_b"}, {"name": "a-b"}), "a-b"),
        (
            "chronos",
            '[{"name": "a_b", "command": "x", "schedule": "R//P1D"}, {"name": "a-b", "command": "x", "parents": ["a_b"]}]',
            "a-b",
        ),
    ],
)
def test_colliding_names_are_rejected(format_: str, text: str, message: str) -> None:
    with pytest.raises(InvalidRequestError, match=message):
        imported(format_, text)


@pytest.mark.parametrize(
    ("name", "needs"),
    [("kubernetes/job.yaml", True), ("compose/shop.yaml", True), ("chronos/repeat.json", False)],
)
def test_only_groups_that_need_new_agents_stay_off_earlier_ones(name: str, needs: bool) -> None:
    rules = tuple(
        constraint
        for constraint in sample(name).group(-1).constraints or ()
        if FEATURES_ATTRIBUTE in constraint.l_target
    )
    assert bool(failed_constraint(rules, Node())) == needs
    assert not failed_constraint(rules, Node(attributes={FEATURES_ATTRIBUTE: FEATURES}))


def test_a_port_without_a_name_does_not_replace_a_named_one() -> None:
    app = '{"id": "a", "cmd": "x", "portDefinitions": [{"name": "port1"}, {"port": 0}]}'
    assert len(imported("marathon", app).group().networks[0].dynamic_ports) == 2


def test_a_constraint_on_the_region_is_reported_and_excludes_no_node() -> None:
    result = imported(
        "marathon", '{"id": "a", "cmd": "x", "constraints": [["@region", "IS", "eu"]]}'
    )
    assert result.missing == ["constraints[0]"]
    assert "region" not in result.stack.jobs[0].text


@pytest.mark.parametrize(("start_s", "grace_s"), [(0, 20), (90, 90)])
def test_a_health_check_of_docker_counts_no_failure_in_its_first_interval(
    start_s: int, grace_s: int
) -> None:
    compose = f"{{test: x, interval: 20s, retries: 1, start_period: {start_s}s}}"
    ecs = {"command": ["CMD", "x"], "interval": 20, "retries": 1, "startPeriod": start_s}
    for result in (
        imported("compose", f"services: {{a: {{image: i, healthcheck: {compose}}}}}"),
        imported("ecs", ecs_task({"name": "a", "healthCheck": ecs})),
    ):
        assert result.group().services[0].checks[0].check_restart.grace == grace_s * 10**9


def test_a_balanced_port_of_ecs_keeps_its_protocols() -> None:
    mappings = [
        {"containerPort": 53, "protocol": "udp"},
        {"containerPort": 53},
        {"containerPort": 8125, "protocol": "udp"},
    ]
    balancers = [{"containerPort": 53}, {"containerPort": 8125}]
    service = json.dumps({"serviceName": "w", "taskDefinition": "w", "loadBalancers": balancers})
    result = imported("ecs", ecs_task({"name": "a", "portMappings": mappings}), service)
    assert [
        (service.name, service.proxy.port, service.proxy.protocol)
        for service in result.group().services
    ] == [
        ("w", 53, ""),
        ("w-53-udp", 53, "udp"),
        ("w-8125", 8125, "udp"),
    ]


@pytest.mark.parametrize(("second", "static", "reported"), [(0, 53, False), (54, 54, True)])
def test_second_ecs_port_mapping_never_silently_drops_a_host_port(
    second: int, static: int, reported: bool
) -> None:
    mappings = [
        {"containerPort": 53, "hostPort": 53},
        {"containerPort": 53, "hostPort": second, "protocol": "udp"},
    ]
    result = imported("ecs", ecs_task({"name": "a", "portMappings": mappings}))
    assert result.group().networks[0].reserved_ports[0].value == static
    assert ("replaces port 53" in str(result.report)) is reported


def test_a_startup_delay_beyond_a_year_is_shortened_and_reported() -> None:
    year_s = 365 * 86400
    ecs = {"command": ["CMD", "x"], "startPeriod": year_s + 1}
    probe = {"exec": {"command": ["x"]}, "initialDelaySeconds": year_s + 1}
    container = {"name": "a", "image": "i", "readinessProbe": probe, "livenessProbe": probe}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}}
    marathon = {"protocol": "COMMAND", "command": {"value": "x"}, "gracePeriodSeconds": year_s + 1}
    for result in (
        imported("compose", "services: {a: {image: i, healthcheck: {test: x, interval: 9999h}}}"),
        imported("ecs", ecs_task({"name": "a", "healthCheck": ecs})),
        imported("kubernetes", json.dumps(pod | {"spec": {"containers": [container]}})),
        imported("marathon", json.dumps({"id": "a", "cmd": "x", "healthChecks": [marathon]})),
    ):
        checks = result.group().services[0].checks
        assert {check.start_period or check.initial_delay for check in checks} == {year_s * 10**9}
        assert "maximum of one year" in str(result.report)
