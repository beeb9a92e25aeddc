"""Seeded fuzzing of parsers that have no fuzz test of their own, and the inputs that once broke them."""

import base64
import contextlib
import json
from types import SimpleNamespace

import pytest

from nomadpy.agent.artifact import s3_prefix
from nomadpy.agent.drivers.podman import translation
from nomadpy.agent.drivers.qemu import command_line
from nomadpy.agent.drivers.qemu.config import QemuPolicy, QemuTaskConfig
from nomadpy.agent.host_firewall import iptables
from nomadpy.agent.ingress.meter import counts_since
from nomadpy.agent.ingress.runtime_api import HaproxyError
from nomadpy.agent.ingress.settings import ingress_settings
from nomadpy.agent.proxy import exposed
from nomadpy.agent.template.messages import RenderRequest, Source
from nomadpy.agent.template.rendering import render
from nomadpy.api_client import contexts
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.backups import s3
from nomadpy.cli.commands import context_sharing
from nomadpy.cli.commands.ingress.definitions import read_definitions
from nomadpy.cli.files.volume_spec import read_spec
from nomadpy.config.byte_sizes import parse_size
from nomadpy.config.integrations.cluster_settings import SETTINGS, value_errors
from nomadpy.importers.registry import convert
from nomadpy.importers.saved_project import SavedProject
from nomadpy.jobspec.config_expressions import evaluated
from nomadpy.jobspec.docker_needs import effect_of, nfs_share
from nomadpy.jobspec.parsing.document import read_yaml
from nomadpy.jobspec.template.check import check_template
from nomadpy.jobspec.template.functions import yaml_text
from nomadpy.jobspec.template.functions.scratch import in_parentheses
from nomadpy.jobspec.template.inputs import TemplateError
from nomadpy.jobspec.vault_paths import builtin_path
from nomadpy.local.job_lines import JobLines
from nomadpy.models.access.grant import access_error
from nomadpy.models.images import parse_reference
from nomadpy.models.nodes.host_ports import port_range
from nomadpy.models.stacks.history import JobRelease, record_items
from nomadpy.pki.certificate_ids import parse_serial
from nomadpy.postgres.changes import restore_time
from nomadpy.postgres.status import start_error
from nomadpy.provisioning.ssh import parse_destination
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.scheduler.scaling import policy
from nomadpy.server.applications.faults.amounts import parse_amount
from nomadpy.server.observability.usage.parameters import history_window
from nomadpy.server.workloads.job_logs.filters import moment_ns
from nomadpy.stacks import record
from nomadpy.stacks.building.sources import Sources
from nomadpy.ui_worker import stack_changes
from tests.support.mutations import HUGE, mutations

NOW_S = 1_800_000_000
JOB = 'job "a" {\n group "g" {\n task "t" {\n driver = "x"\n}\n}\n}'
MESSAGE = '* group "g": task "t": unknown driver "x"'
LISTING = '<?xml version="1.0" encoding="UTF-8"?><L><Contents><Key>a</Key></Contents></L>'
STATS = "# pxname,svname,hrsp_2xx,hrsp_5xx,rtime\nroute:default:web:0,a1:canary:9f,7,1,3\nroute:default:web:0,BACKEND,7,1,3\n"
PODMAN_OPTIONS = {
    "image": "docker://example.org:5000/web:1",
    "devices": ["/dev/fuse:/dev/fuse:rw"],
    "volumes": ["local/a:/a:ro,noexec"],
    "static_ips": ["10.0.0.2"],
    "extra_hosts": ["db:10.0.0.3"],
    "tmpfs": ["/run:size=1m"],
    "shm_size": "64m",
    "memory_swap": "1g",
    "network_mode": "task:db",
    "image_pull_timeout": "5m",
}


def parse_stats(text):
    return counts_since([(text, "")])


def podman_option(name):
    is_list = isinstance(sample := PODMAN_OPTIONS[name], list)

    def check(text):
        return translation.config_errors({"image": "web", name: [text] if is_list else text})

    return check, sample[0] if is_list else sample, ()


def qemu_errors(text):
    config = QemuTaskConfig(image_path=text, machine_type=text, args=text.split(" "))
    return command_line.config_errors(config, QemuPolicy(args_allowlist=["-netdev"]))


def shared_context(text):
    return context_sharing._decode(
        context_sharing._PREFIX + base64.b64encode(text.encode()).decode()
    )


def saved_contexts(_path):
    return contexts.current_name(), contexts.list_contexts()


def pasted_service(fields):
    text = f"services:\n b: {{image: b, volumes: [/data]}}\n a:\n  image: a\n  {fields}"
    saved = SavedProject(contents={"/a/compose.yaml": text.encode()})
    inputs = Sources(paths=list(saved.contents), saved=saved).inputs()
    inputs.compose_semantics = True
    return convert("compose", inputs)


def scaling_schedule(text):
    block = dict(zip(("start", "duration"), text.split("|"), strict=False))
    return policy._schedule({"schedule": block}, []).is_active(NOW_S * 10**9)


COMPOSE_FIELDS = [
    "x-nomadpy-schedule: {cron: 0 3 * * 1-5, time_zone: Asia/Tokyo, retries: 2, retention: 2h, notify: a}",
    r"""command: sh -c 'a b' "c\n" `d` 2>e""",
    "environment: {A: 0x1f, B: 1.50, C: True, D: 2026-01-31}",
    "post_start: [{command: a b, user: 7, environment: [A=1]}]",
    "volumes_from: [b:ro]",
    "gpus: [{driver: nvidia, count: 2}]",
    "pull_policy: every_1d12h",
    "x-nomadpy-dispatch: {parameters: {a: 1}, callers: [b], max_cpus: 1.5, max_memory: 2g, time_limit: 9s}",
    "x-nomadpy-update-group: brokers",
    "x-nomadpy-resize: in-place",
    "x-nomadpy-exclusive-gpus: true\n  gpus: all",
    "volumes: [m:/m]\nvolumes: {m: {x-nomadpy-shared: false}}",
]
CONTEXT = json.dumps(contexts.Context("a", "https://[::1]:4646", "token", ssh="me@web")._asdict())
FILES = {
    "contexts.json": (saved_contexts, f'{{"current": "a", "contexts": {{"a": {CONTEXT}}}}}'),
    "middleware.hcl": (
        read_definitions,
        'middleware "a" {\nallow = ["::1/64"]\nrequest_headers = { a = "\\u00e9" }\nrate_limit {\nrequests = 5\nperiod = "1m"\n}\n}',
    ),
    "middleware.toml": (
        read_definitions,
        '[http.middlewares.a.rateLimit]\naverage = 0x5\nperiod = "1m"',
    ),
    "middleware.yml": (
        read_definitions,
        'http: {middlewares: {a: &a {headers: {frameDeny: !!bool true, stsSeconds: !!int 5, referrerPolicy: "\\u00e9"}}, b: *a}}',
    ),
}
# Each parser, a valid input, and its documented errors.
PARSERS = {
    **{
        f"Compose {text.partition(':')[0]}": (pasted_service, text, InvalidRequestError)
        for text in COMPOSE_FIELDS
    },
    "fault delay": (lambda text: parse_amount("slow", text), "1.5s", InvalidRequestError),
    "fault share": (lambda text: parse_amount("loss", text), "0.5%", InvalidRequestError),
    "grant": (lambda text: access_error(text) or effect_of(text), "path=/srv/a.b:ro", ()),
    "NFS options": (
        lambda text: nfs_share({"type": "nfs", "o": text, "device": ":/a"}),
        "addr=nas,vers=4.1,ro",
        (),
    ),
    "PostgreSQL log": (start_error, "LOG:  invalid value\nFATAL:  file contains errors", ()),
    "scaling schedule": (scaling_schedule, "*/5 22 1,15 * 1-5|8h", ()),
    "web form": (
        lambda text: stack_changes._form(SimpleNamespace(body=text.encode())),
        '{"Counts": {"a": 1}, "Variables": {"A": null}}',
        CliError,
    ),
    "cluster setting": (
        lambda text: list(value_errors(dict.fromkeys([*SETTINGS, text], text))),
        "rest:https://a:b@c/d",
        (),
    ),
    "floating IP": (
        lambda text: ingress_settings({"ingress.floating_ip": text}),
        "192.0.2.1",
        ValueError,
    ),
    "Vault API path": (
        lambda text: builtin_path(text, {"kv": 1}),
        "secret/data/a.b/c",
        InvalidRequestError,
    ),
    "iptables rules": (
        lambda text: iptables.parse("iptables", text),
        '-P INPUT DROP\n-N a\n-A INPUT -m comment --comment "b c" -j a',
        (),
    ),
    "restore time": (restore_time, "2020-03-01T14:05:00.5+01:00", UsageError),
    "shared context": (shared_context, CONTEXT, CliError),
    "SSH destination": (parse_destination, "ssh://me%40corp@[::1]:22", CliError),
    "stack record": (
        lambda text: record._decode("a", {"record": text}),
        record_items(
            record.Record([record.Release(1, 2, "a", "b", {"c": JobRelease(3, "d")})]), {}
        )["record"],
        CliError,
    ),
    "config expression": (
        lambda text: evaluated([text], {"A": "2"}),
        'max(A, 3) > 2 ? upper(1) : substr("abc", 1, -1)',
        (),
    ),
    "exposed path": (
        lambda text: exposed.route(text.encode(), {"/health": 1}),
        "GET /health?a=1 HTTP/1.1\r\nHost: a\r\n\r\n",
        (),
    ),
    "HAProxy statistics": (parse_stats, STATS, HaproxyError),
    "image reference": (parse_reference, f"nomadpy.internal/web@sha256:{'a' * 64}", ()),
    "job lines": (lambda text: JobLines("a", text, "hcl2").annotate(MESSAGE), JOB, ()),
    "job message": (JobLines("a", JOB, "hcl2").annotate, MESSAGE, ()),
    "log time": (
        lambda text: moment_ns("since", text, NOW_S * 10**9),
        "2026-01-31T22:00:00+01:00",
        InvalidRequestError,
    ),
    **{f"Podman {name}": podman_option(name) for name in PODMAN_OPTIONS},
    "QEMU arguments": (qemu_errors, "-netdev user,id=a --smp 2", ()),
    "port range": (port_range, "8000-8999", ()),
    "S3 backup name": (s3._parse, "a/nomadpy-global-20260131T220000.123Z-7-0a1b2c3d.snap.age", ()),
    "serial number": (parse_serial, "1f:2A", InvalidRequestError),
    "size": (parse_size, "1.5 GiB", ValueError),
    "template": (check_template, '{{ with secret "a/b" }}{{ index .Data 1 }}{{ end }}', ()),
    "usage window": (
        lambda text: history_window(
            dict(zip(("since", "step"), text.split(), strict=False)), NOW_S
        ),
        "2d 1h",
        InvalidRequestError,
    ),
    "YAML": (yaml_text.load, "a: [1, 0x1f, 1e3, ~]\nb:\n  - c: d", TemplateError),
}


@pytest.mark.parametrize("name", PARSERS)
def test_a_parser_raises_only_its_documented_error(name):
    parse, sample, errors = PARSERS[name]
    assert parse(sample) is not None
    for text in mutations(sample):
        with contextlib.suppress(errors):
            parse(text)


@pytest.mark.parametrize("name", FILES)
def test_a_file_is_read_or_rejected(tmp_path, monkeypatch, name):
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(tmp_path))
    (read, sample), file = FILES[name], tmp_path / name
    file.touch(0o600)
    file.write_text(sample)
    assert read(str(file))
    for text in (
        *mutations(sample),
        sample.replace("u00e9", "ud800"),
        sample.replace("5", "f" * 4400),
    ):
        file.write_text(text)
        with contextlib.suppress(CliError):
            read(str(file))


def test_statistics_that_a_killed_haproxy_cut_short_are_parsed_or_rejected():
    assert parse_stats(STATS)[0].requests == 8
    for end in range(len(STATS)):
        with contextlib.suppress(HaproxyError):
            parse_stats(STATS[:end])


def test_a_bucket_listing_is_parsed_or_rejected(tmp_path):
    file = tmp_path / "listing"
    encodings = (LISTING.replace("UTF-8", name) for name in ("UTF-7", "unknown"))
    for text in (*encodings, *mutations(LISTING)):
        file.write_text(text)
        with contextlib.suppress(s3_prefix.ArtifactError):
            s3_prefix._parse_listing(file)


def test_a_huge_exponent_is_not_expanded_into_digits():
    expressions = ["A + 1e999999", "strlen(1e-999999)", 'substr("a", 1e999999999, 1)']
    results = evaluated([*expressions, "max(1e999999)"], {"A": "1"})
    assert results == {expressions[0]: "Inf", expressions[1]: "1", "max(1e999999)": "Inf"}


def test_a_huge_number_in_a_template_is_an_error():
    text = f"{{{{ {HUGE} }}}}"
    assert "too many digits" in check_template(text).problems[0].message
    assert "too many digits" in render(RenderRequest(source=Source(text=text))).error


def test_deeply_nested_yaml_is_rejected():
    with pytest.raises(TemplateError, match="more than 200 levels"):
        yaml_text.load("[" * 300 + "]" * 300)


@pytest.mark.parametrize(
    "text",
    [
        'capability = "x"\ncapability {\n}',
        'capability {\n}\ncapability = "x"',
        "backup {\nkeep = 1\nkeep {\n}\n}",
    ],
)
def test_a_volume_field_cannot_be_both_an_attribute_and_a_block(text):
    with pytest.raises(CliError, match="both an attribute and a block"):
        read_spec(f'name = "a"\n{text}', name="volume.hcl")


def test_a_long_octal_number_in_a_template_does_not_hang_the_lexer():
    zeros = "0" * 100
    assert render(RenderRequest(source=Source(text=f"{{{{ {zeros}1_7 }}}}"))).output == b"15"
    assert "bad number syntax" in check_template(f"{{{{ {zeros}8 }}}}").problems[0].message


@pytest.mark.parametrize("unit", ["/* ", '{{\\"'])
def test_unterminated_comments_and_strings_in_a_template_are_scanned_once(unit):
    """Scanning from each start would take tens of minutes."""
    text = "scratch. {{ " + unit * 250_000
    assert in_parentheses(text, "{{", "}}") == text


@pytest.mark.parametrize("text", ["!!bool maybe", "!!int ''", "!!float ''", "!!timestamp soon"])
def test_a_yaml_value_that_does_not_match_its_tag_is_rejected(text):
    with pytest.raises(InvalidRequestError, match="job:1,1: the value does not match"):
        read_yaml(text, "job")
    with pytest.raises(TemplateError):
        yaml_text.load(text)
