"""Imported files follow Compose and Swarm semantics."""

import contextlib
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.importers.compose.loading.variables import read_env
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.import_samples import Imported, imported, sample


def service(fields: str, **kwargs: Any) -> Imported:
    return imported("compose", f"services:\n  a: {{image: i, {fields}}}", **kwargs)


def published(result: Imported) -> list[tuple[int, str, bool]]:
    return [
        (service.proxy.port, service.port_label, service.proxy.publish)
        for service in result.group().services
        if service.proxy
    ]


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("$SET/${SET}", "x/x"),
        ("${EMPTY:-a}${EMPTY-b}${UNSET-c}", "ac"),
        ("${SET:+a}${EMPTY:+b}${EMPTY+c}", "ac"),
        ("${UNSET:-${EMPTY:-{1}}}", "{1}"),
        ("pa$$word 5$ $1", "pa$word 5$ $1"),
        ("$DOTENV", "from x"),
    ],
)
def test_variables_are_replaced(written: str, expected: str) -> None:
    files = {".env": "SET=loses\nDOTENV=from $SET"}
    assert service(f"environment: {{V: '{written}'}}", files=files, SET="x", EMPTY="").env() == {
        "V": expected
    }


def test_unset_variable_is_reported_without_leaking_a_password() -> None:
    report = "\n".join(map(str, service("environment: [A=$TAG, B=pa$sword]").report))
    assert "file0:2: services.a.environment.A: differs: the variable TAG is not set" in report
    assert "environment.B: differs" in report
    assert "sword" not in report


def test_env_files_are_parsed_as_in_compose() -> None:
    text = "\ufeffA=abcd$1efg # note\r\nB='$A # x'\nC=\"l1\nl2\\n$(awk '{print $5}')\"\nD=a=b#c\nE=\nF\n"
    result = service(
        "env_file: [{path: e, required: true}, {path: none, required: false}]", files={"e": text}
    )
    assert result.env() == {
        "A": "abcd$1efg",
        "B": "$A # x",
        "C": "l1\nl2\n$(awk '{print $5}')",
        "D": "a=b#c",
        "E": "",
    }


@settings(max_examples=200, derandomize=True, deadline=None)
@given(st.text("A=${}:-?'\"\\# \n", max_size=20))
def test_any_env_file_is_parsed_or_rejected(text: str) -> None:
    with contextlib.suppress(InvalidRequestError):
        assert "A" in read_env(f"A={text}", "e", {}, [])


@pytest.mark.parametrize(
    ("ports", "expected"),
    [
        ("22:22", [(22, "p22", True)]),
        ("'${PORT}:${PORT}'", [(5672, "p5672", True)]),
        ("{target: 80, published: '81'}", [(81, "p80", True)]),
        ("'127.0.0.1:81:80', '[::1]:82:80'", [(81, "p80", False), (82, "p80", False)]),
        ("90-91:80-81", [(90, "p80", True), (91, "p81", True)]),
        ("54:53, 54:53/udp", [(54, "p53", True)] * 2),
        ("80, {target: 81, published: 81, mode: host}", []),
    ],
)
def test_ports_are_published(ports: str, expected: list[object]) -> None:
    assert published(service(f"ports: [{ports}]", files={".env": "PORT=5672"})) == expected


def test_ports_that_no_service_lists_are_found_in_images_and_settings() -> None:
    text = """services:
      app: {image: i, environment: {URL: 'amqp://u:p@queue:5673/', CACHE_HOST: kv, CACHE_PORT: 7000}}
      db: {image: 'example.org:5000/postgres:16'}
      queue: {image: i}
      cache: {image: i, networks: {default: {aliases: [kv]}}}"""
    upstreams = imported("compose", text).group().services[0].upstreams
    assert {upstream.destination_name: upstream.local_bind_port for upstream in upstreams} == {
        "s-db": 5432,
        "s-queue": 5673,
        "s-cache": 7000,
    }


def test_a_later_file_overrides_an_earlier_one() -> None:
    result = imported(
        "compose",
        "services: {a: {image: i, command: [x, y], environment: [A=1, B=1], ports: ['81:80'], pid: host}}",
        "services: {a: {command: [z], environment: {B: 2}, ports: ['81:80', '91:90'], Restart: always}}",
    )
    assert (result.env(), result.group().tasks[0].config["args"]) == ({"A": "1", "B": "2"}, ["z"])
    assert [port[0] for port in published(result)] == [81, 91]
    assert result.missing == ["services.a.pid", "services.a.Restart"]
    assert str(result.report[-1]).startswith("file1:1")
    assert 'did you mean "restart"' in result.report[-1].reason


def test_extended_file_paths_are_relative_to_its_directory() -> None:
    files = {"lib/base.yaml": "services: {b: {env_file: e}}", "lib/e": "A=lib", "e": "A=own"}
    assert service("extends: {file: lib/base.yaml, service: b}", files=files).env() == {"A": "lib"}


@pytest.mark.parametrize(("action", "waits"), [("rollback", False), ("pause", True)])
def test_a_rollback_does_not_wait_for_the_progress_deadline(action: str, waits: bool) -> None:
    update = service(f"deploy: {{update_config: {{failure_action: {action}}}}}").group().update
    assert bool(update.progress_deadline) == waits


def test_update_settings_and_volumes_are_imported() -> None:
    config = "{parallelism: 2, order: start-first, failure_action: rollback, monitor: 10m}"
    update = service(f"deploy: {{replicas: 4, update_config: {config}}}").group().update
    assert (update.max_parallel, update.canary, update.auto_revert, update.min_healthy_time) == (
        2,
        2,
        True,
        600 * 10**9,
    )
    assert [volume.names for volume in sample("compose/database.yaml").stack.volumes] == [
        {"s-data", "s-backups"}
    ]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ("ports: ['1-9999:1-9999']", "range of at most 512"),
        ("mem_limit: '1,5g'", "mem_limit must be a size"),
        ("user: '${WHO:?name one}'", "requires the variable WHO: name one"),
        ("depends_on: [a]", "depends on itself: s-a -> s-a"),
        ("mem_limit: 16m, mem_reservation: 1g", "more memory than its limit"),
        ("healthcheck: {test: x, interval: 10}", "interval must be a duration"),
        ("extends: a", "forms a cycle"),
        ("volumes: ['data:/d']", "not defined in the file's volumes"),
        ("volumes: ['C:\\data:/d']", "Linux paths"),
        ("env_file: none", "refers to none, which cannot be read"),
        ("ports: ['81:80']}\n  b: {image: i, ports: ['81:80']", "publishes port 81"),
        ("}\n  A: {image: i", 'both become job "s-a"'),
    ],
)
def test_error_includes_its_line(fields: str, message: str) -> None:
    with pytest.raises(InvalidRequestError, match=rf"file0:[23]: services\..*{message}"):
        service(fields)


def test_reservation_needs_no_limit_and_the_effect_is_reported() -> None:
    result = service("mem_reservation: 128m, cpu_shares: 512, restart: always")
    resources = result.group().tasks[0].resources
    assert (resources.cpu, resources.memory_mb, resources.memory_max_mb) == (500, 1024, 0)
    assert "reserves 1024 MiB and is limited to that" in result.report[0].reason


@pytest.mark.parametrize(
    "port", ["'127.0.0.1:81:80'", "{target: 80, published: 81, host_ip: 127.0.0.1, mode: host}"]
)
def test_a_port_at_loopback_is_private(port: str) -> None:
    assert service(f"ports: [{port}]").group().meta["nomadpy_private_ports"] == "p80"


def test_only_the_host_ports_that_the_file_asks_for_are_open() -> None:
    result = service("expose: [1], ports: ['2', '8003:3', {target: 4, published: 4, mode: host}]")
    assert sorted(result.group().meta["nomadpy_private_ports"].split()) == ["p1", "p3"]


def test_a_variable_that_gets_no_value_is_reported_without_its_text() -> None:
    text = 'services: {a: {image: i, restart: always, mem_limit: 64m, env_file: e, environment: ["A: s3cret", B, C]}}'
    report = imported("compose", text, files={"e": "s3cret"}, C="1").report
    assert [(row.path, row.kind) for row in report] == [
        ("services.a.environment[0]", "not taken"),
        ("services.a.environment.B", "differs"),
        ("", "differs"),
    ]
    assert "s3cret" not in str(report)


def test_zeros_in_a_health_check_mean_the_defaults() -> None:
    text = "services: {a: {image: i, healthcheck: {test: x, timeout: 0s, retries: 0}}}"
    check = imported("compose", text).group().services[0].checks[0]
    assert (check.timeout, check.check_restart.limit) == (30 * 10**9, 3)


def test_an_external_volume_may_have_its_name_in_the_older_form() -> None:
    text = "services: {a: {image: i, volumes: ['v:/v']}}\nvolumes: {v: {external: {name: kept}}}"
    assert list(imported("compose", text).group().volumes) == ["kept"]


def overridden(earlier: str, later: str, **kwargs: Any) -> Imported:
    first = f"services: {{a: {{image: i, mem_limit: 64m, {earlier}}}}}"
    return imported("compose", first, f"services: {{a: {{{later}}}}}", **kwargs)


def config(result: Imported) -> Any:
    return result.group().tasks[0].config


def test_a_volume_that_is_replaced_need_not_be_declared() -> None:
    text = "services: {a: {extends: {file: b, service: b}, volumes: ['d:/app']}}\nvolumes: {d: }"
    files = {"b": "services: {b: {image: i, volumes: ['undeclared:/app/']}}"}
    result = imported("compose", text, files=files)
    assert (list(result.group().volumes), result.missing) == (["s-d"], [])


def test_a_later_mount_replaces_any_earlier_one_at_its_path() -> None:
    result = overridden(
        "restart: always, tmpfs: /run, volumes: [{type: tmpfs, target: /t}, '/old:/l:z']",
        "tmpfs: '/run:size=1m', volumes: ['/new:/t', {type: tmpfs, target: /l}]",
    )
    assert (config(result)["volumes"], config(result)["tmpfs"]) == (
        ["/new:/t"],
        ["/run:size=1m", "/l"],
    )
    assert [row.place for row in result.report] == ["file1:1"]


def test_the_file_of_a_secret_that_is_replaced_need_not_exist() -> None:
    result = imported(
        "compose",
        "services: {a: {image: i, secrets: [key]}}\nsecrets: {key: {file: absent}}",
        "services: {a: {secrets: [{source: b, target: key}]}}\nsecrets: {b: {external: true}}",
    )
    assert len(result.group().tasks[0].templates) == 1


def test_duplicate_entries_across_files_are_merged() -> None:
    gpu = "deploy: {resources: {reservations: {devices: [{capabilities: [gpu], count: 1}]}}}"
    result = overridden(
        f"dns: 10.0.0.1, dns_search: a, security_opt: [x], {gpu}",
        "extends: {file: file0, service: a}, dns: 10.0.0.2, dns_search: b",
    )
    assert result.group().tasks[0].resources.devices[0].count == 1
    lists = [config(result)[key] for key in ("dns_servers", "dns_search_domains", "security_opt")]
    assert lists == [["10.0.0.1", "10.0.0.2"], ["a", "b"], ["x"]]


@pytest.mark.parametrize("earlier", ["['x:10.0.0.1', y=10.0.0.2]", "{x: 10.0.0.1, y: 10.0.0.2}"])
@pytest.mark.parametrize("later", ["[x=10.0.0.3, 'x:[::3]']", "{x: [10.0.0.3, '::3']}"])
def test_a_later_file_overrides_a_hosts_addresses(earlier: str, later: str) -> None:
    hosts = config(overridden(f"extra_hosts: {earlier}", f"extra_hosts: {later}"))["extra_hosts"]
    assert [host for host in hosts if host[0] in "xy"] == ["y:10.0.0.2", "x:10.0.0.3", "x:::3"]


@pytest.mark.parametrize(
    ("driver", "options"),
    [("", {"a", "b"}), ("driver: local,", {"a", "b"}), ("driver: syslog,", {"b"})],
)
def test_logging_options_are_kept_for_the_same_driver(driver: str, options: set[str]) -> None:
    result = overridden(
        "logging: {driver: local, options: {a: 1}}", f"logging: {{{driver} options: {{b: 1}}}}"
    )
    assert set(config(result)["logging"][0]["config"]) == options


def test_a_variable_with_the_name_of_a_list_is_overridden() -> None:
    assert overridden("environment: {dns: a}", "environment: {dns: b}").env() == {"dns": "b"}


def test_each_file_resolves_its_own_extends() -> None:
    files = {"b": "services: {b: {environment: {B: b}}, c: {environment: {A: c}}}"}
    result = overridden(
        "extends: {file: b, service: b}, environment: {A: a}",
        "extends: {file: b, service: c}",
        files=files,
    )
    assert (result.env(), result.missing) == ({"A": "c", "B": "b"}, [])


def test_an_override_of_a_service_does_not_reach_those_that_extend_it() -> None:
    result = imported(
        "compose",
        "services: {a: {image: i, environment: {V: 1}}, b: {extends: a}}",
        "services: {a: {environment: {V: 2}}}",
    )
    assert (result.env(0), result.env(1)) == ({"V": "2"}, {"V": "1"})


def test_a_later_file_may_extend_a_service_of_an_earlier_one() -> None:
    result = imported(
        "compose", "services: {a: {image: i, environment: {V: 1}}}", "services: {b: {extends: a}}"
    )
    assert result.env(1) == {"V": "1"}


def test_only_a_constraint_on_the_platform_is_normalized() -> None:
    rules = "node.platform.os == Linux, node.platform.arch==X86_64, node.labels.cpu==x86_64"
    constraints = service(f"deploy: {{placement: {{constraints: [{rules}]}}}}").group().constraints
    assert [constraint.r_target for constraint in constraints[:3]] == ["linux", "amd64", "x86_64"]
