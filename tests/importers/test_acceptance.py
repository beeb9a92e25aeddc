"""A finding stops a deployment unless it is harmless, or the user accepts it by name."""

import json
import shlex

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.importers.target import Cluster
from nomadpy.stacks.building.sources import Sources, require_accepted
from tests.importers.test_kubernetes import k8s, obj, pod
from tests.support.import_samples import imported


def check(report, *, is_compose=True, **options):
    return require_accepted(report, Sources(paths=[], **options), is_compose=is_compose)


def remedy(report, **options):
    with pytest.raises(CliError, match="No changes were made") as caught:
        check(report, **options)
    return str(caught.value).splitlines()[-1].strip()


def test_the_line_in_the_error_accepts_the_fields_and_keeps_earlier_ones():
    text = "services: {a: {image: i, pid: host, ports: [{target: 80, typo: 1}]}}\n"
    line = remedy(imported("compose", text + "x-nomadpy-accept: [services.a.pid]").report)
    assert line == 'x-nomadpy-accept: ["services.a.pid", "services.a.ports[0].typo"]'
    kinds = [row.kind for row in check(imported("compose", text + line).report)]
    assert kinds.count("accepted") == 2


@pytest.mark.parametrize("volumes", ["{data: }", "{data: {}}", "{data: , logs: {name: x}}"])
def test_a_volume_that_no_service_uses_stops_nothing(volumes):
    report = imported("compose", f"services: {{a: {{image: i}}}}\nvolumes: {volumes}").report
    assert not any(row.stops for row in report)


def test_a_name_accepts_one_field_and_a_key_accepts_it_everywhere():
    report = imported(
        "compose", "services: {a: {image: i, pid: host}, b: {image: i, pid: host}}"
    ).report
    assert remedy(report, accept=["services.a.pid", "services.b"]).endswith('["services.b.pid"]')
    assert not any(row.stops for row in check(report, accept=["pid"]))


def test_the_flags_in_the_error_accept_a_manifests_fields():
    report = k8s(pod("a", {"hostPID": True}, stdinOnce=True), obj("Widget", "w")).report
    words = shlex.split(remedy(report, is_compose=False))
    assert words[::2] == ["-accept"] * 3
    assert not any(row.stops for row in check(report, is_compose=False, accept=words[1::2]))


@pytest.mark.parametrize(
    ("service", "rest", "name"),
    [
        ("networks: [x]", "  b: {image: i}\nnetworks: {x: }", "networks"),
        ("networks: [x]", "networks: {x: {internal: true}}", "networks.x.internal"),
        ("volumes: ['/a:/a:rshared']", "", "services.a.volumes[0]"),
        ("x-nomadpy-shedule: '@daily'", "", "services.a.x-nomadpy-shedule"),
        ("deploy: {x-nomadpy-schedule: '@daily'}", "", "services.a.deploy.x-nomadpy-schedule"),
        ("user: '${COMPOSE_PROJECT_NAME}'", "", "services.a.user"),
    ],
)
def test_a_lost_protection_or_setting_stops_up_outside_the_cluster_network(service, rest, name):
    options = {"compose_semantics": True, "cluster": Cluster(network=False)}
    text = f"services:\n  a: {{image: i, {service}}}\n{rest}"
    assert remedy(imported("compose", text, options=options).report).endswith(json.dumps([name]))


def test_networks_that_isolate_nothing_need_no_cluster_network():
    text = "services: {a: {image: i, networks: [x, y]}, b: {image: i, networks: [x]}}\nnetworks: {x: {driver: bridge}, y: , z: {ipam: {a: b}}}"
    assert not any(row.stops for row in imported("compose", text).report)


@pytest.mark.parametrize(("fields", "stops"), [("", True), (", ports: [80]", False)])
def test_swarm_does_not_repeat_what_may_be_a_one_off_command_unasked(fields, stops):
    policy = "deploy: {restart_policy: {condition: on-failure}}"
    report = imported("compose", f"services: {{a: {{image: i, {policy}{fields}}}}}").report
    assert any(row.stops for row in report) == stops


@pytest.mark.parametrize(
    ("format_", "text"),
    [
        ("compose", "services: {a: {image: i}}"),
        ("ecs", "{family: a, containerDefinitions: [{name: a, image: i, memoryReservation: 64}]}"),
    ],
)
@pytest.mark.parametrize(("borrow_mb", "expected"), [(0, (1024, 0)), (2048, (64, 2048))])
def test_a_container_without_a_memory_limit_gets_the_same_as_with_up(
    format_, text, borrow_mb, expected
):
    [task] = (
        imported(format_, text, options={"cluster": Cluster(borrow_mb=borrow_mb)}).group().tasks
    )
    assert (task.resources.memory_mb, task.config.get("memory_hard_limit", 0)) == expected
