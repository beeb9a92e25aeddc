"""Seeded fuzzing of the parsers behind runs, request logs, exports and recovery files."""

import asyncio
import contextlib
import gzip
import io
import json
import random
import tarfile
from types import SimpleNamespace
from unittest import mock

import aiohttp
import msgspec
import pytest

from nomadpy.agent.ingress.requests.lines import parse_line
from nomadpy.agent.ingress.requests.search import search
from nomadpy.api import multipart
from nomadpy.api.runs.submissions import parse_request
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.progress import Meter
from nomadpy.api_client.routes.moving import decode_events
from nomadpy.api_client.run_files.uploads import Form, Input
from nomadpy.backups import keys, recovery_file
from nomadpy.chaos import sandbox
from nomadpy.chaos.saved_options import read_saved_options
from nomadpy.local.docker_logins import docker_login
from nomadpy.models.cluster.alerts import AlertChannelSpec
from nomadpy.models.cluster.backups import RecoveryFile, Storage
from nomadpy.models.faults import parse_endpoint, parse_groups
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.jobs.run_files import name_problem
from nomadpy.models.network.request_paths import path_group
from nomadpy.models.network.requests import NodeSearchRequest
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import ConfigError, InvalidRequestError
from nomadpy.server.observability.requests import parameters
from nomadpy.server.workloads.runs.notices import sample_notice, target_of
from nomadpy.server.workloads.runs.reads import _parse_token
from nomadpy.stacks.building import previews
from nomadpy.stacks.exporting.archives import check_archive
from tests.support.agent.access_lines import line
from tests.support.mutations import mutations

NOW_S = 1_800_000_000


def search_for(text):
    """Return what a server sends to its nodes for a query string."""
    flags = dict(pair.partition("=")[::2] for pair in text.split("&"))
    since_s, until_s = parameters.period_s(flags, NOW_S)
    query = NodeSearchRequest(
        namespace="default",
        services=("web",),
        after_ns=parameters.cursor_ns(flags["after"]) if "after" in flags else since_s * 10**9,
        until_ns=(until_s or NOW_S) * 10**9,
        limit=parameters.limit(flags),
        statuses=parameters.statuses(flags),
        path=parameters.path(flags),
        min_latency_ms=parameters.min_latency_ms(flags),
    )
    return msgspec.msgpack.decode(msgspec.msgpack.encode(query), type=NodeSearchRequest)


def run_request(text):
    try:
        fields = msgspec.json.decode(text, type=dict)
    except msgspec.DecodeError:
        return None
    return msgspec.msgpack.encode(parse_request(fields))


def allowed_outside(text):
    with mock.patch.object(previews, "resolve", return_value=["192.0.2.1"]):
        return sandbox.new_sandbox(text.split(" "), SeededEntropy("ports"))


def transfer(text):
    events = decode_events(iter([text.encode()]), "exporting")
    return [next(events) for _ in range(3)]


# Each parser, a valid input, and its documented errors.
PARSERS = {
    "request filters": (
        search_for,
        "status=404,5xx&path=/a/:id&slower_than=1.5s&limit=10&after=17",
        InvalidRequestError,
    ),
    "request period": (search_for, "since=2027-01-15T07:00:00+01:00&until=5m", InvalidRequestError),
    "run request": (
        run_request,
        '{"Meta":{"a":"b"},"Payload":"YQ==","Count":2,"TimeLimit":"90s","MemoryMB":64}',
        InvalidRequestError,
    ),
    "page token": (_parse_token, "17.0b9f6c1e-5d0a-4c57-9a53-7e2f1c8d4b36", InvalidRequestError),
    "outside address": (parse_endpoint, "[2001:db8::1]:443", ()),
    "outside name": (parse_endpoint, "db.example.com:5432", ()),
    "split": (parse_groups, "web+db#0/db#1+db#2", ()),
    "allowed outside": (allowed_outside, "198.51.100.0/24 default/db pay.example.com", UsageError),
    "signing secret": (
        lambda text: sample_notice(target_of(AlertChannelSpec(url="http://a", secret=text)), 1),
        "whsec_" + "ab/c+123" * 4,
        InvalidRequestError,
    ),
    "transfer": (
        transfer,
        '{"Kind":"captured","Time":7}\n{}\n{"Kind":"data","Size":2}\nab{"Kind":"done","Entries":1}\n',
        CliError,
    ),
}


@pytest.mark.parametrize("name", PARSERS)
def test_a_parser_raises_only_its_documented_error(name):
    parse, sample, errors = PARSERS[name]
    assert parse(sample)
    for text in mutations(sample):
        with contextlib.suppress(errors):
            parse(text)


def test_a_search_finds_exactly_the_requests_that_match_when_all_lines_are_parsed(tmp_path):
    """A search rules out most lines with a regular expression of its own."""
    rng = random.Random(1)
    segments = ["api", "17", "a.b", "a-b", "caf\u00e9", "%41", "x" * 50, "9.png", "(", "\\]", ""]

    def random_path():
        return "/" + "/".join(rng.choices(segments, k=rng.randrange(9)))

    lines = [
        line(
            NOW_S - 300 + second,
            random_path(),
            status=rng.choice([200, 404, 499, 500, 503]),
            ms=rng.choice([0, 9, 10, 999, 1000]),
            service=rng.choice(["web", "web", "web2"]),
        )
        for second in range(300)
    ]
    log = tmp_path / "access.log"
    log.write_bytes(b"\n".join(lines) + b"\n")
    requests = [request for request in map(parse_line, lines) if request.service == "web"]
    for example in requests:
        group_prefix = "/".join(path_group(example.path).split("/")[: rng.randint(2, 9)])
        prefix = rng.choice([example.path[: rng.randint(1, 60)], group_prefix])
        status = rng.choice(["", str(example.status), f"{example.status // 100}xx"])
        slower_than = rng.choice([0, example.latency_ms])
        query = search_for(f"path={prefix}&status={status}&slower_than={slower_than}ms&limit=1000")
        assert list(search([log], query).requests)[::-1] == [
            request
            for request in requests
            if str(request.status).startswith(status.removesuffix("xx"))
            and request.latency_ms >= slower_than
            and (request.path.startswith(prefix) or path_group(request.path).startswith(prefix))
        ], query


async def read_form(headers, body, rng):
    """Return a form's fields, from a body that arrives in random pieces."""
    stream = aiohttp.StreamReader(mock.Mock(), 2**16, loop=asyncio.get_running_loop())

    async def feed():
        rest = body
        while rest:
            size = rng.choice([1, 2, 7, 40, 500])
            stream.feed_data(rest[:size])
            rest = rest[size:]
            await asyncio.sleep(0)
        stream.feed_eof()

    fields = []
    feeder = asyncio.create_task(feed())
    parts = multipart.parts(SimpleNamespace(headers=headers, content=stream), 5)
    try:
        async for part in parts:
            data = b""
            while chunk := await part.read():
                data += chunk
            fields.append((part.name, part.filename, data))
    finally:
        await parts.aclose()
        await feeder
    return fields


async def test_a_form_has_the_same_files_wherever_the_network_splits_it():
    rng = random.Random(1)
    name_pieces = [*"a /;=\"'%*.\u00e9\u8a9e\U0001f600", "%22", "=?utf-8?q?a?="]
    for _ in range(60):
        names = ("".join(rng.choices(name_pieces, k=rng.randint(1, 6))) for _ in range(3))
        files = {
            name: b"".join(rng.choices([b"\r", b"\n", b"\r\n--", b"-", b"\0", b"a" * 30], k=size))
            for name, size in zip(names, rng.sample(range(8), 3), strict=True)
            if not name_problem(name)
        }
        inputs = [Input(name, data, len(data)) for name, data in files.items()]
        form = Form(RunRequest(meta={"a": "b"}), inputs)
        body = b"".join(form.chunks(mock.Mock(Meter)))
        meta, *fields = await read_form(form.headers, body, rng)
        assert json.loads(meta[2]) == {"a": "b"}
        assert fields == [("input", name, data) for name, data in files.items()]


@pytest.mark.filterwarnings("ignore::RuntimeWarning", "ignore:unread_data")
async def test_a_damaged_form_is_read_or_rejected():
    rng = random.Random(1)
    content_type = 'multipart/form-data; boundary="b"'
    body = (
        "--b\r\nContent-Disposition: form-data; name=_charset_\r\n\r\nutf-8\r\n"
        "--b\r\nContent-Disposition: form-data; name=input; filename*0*=UTF-8''%C3%A9; filename*1=a\r\n"
        "Content-Type: text/plain; charset=utf-8\r\nContent-Length: 4\r\n\r\ndata\r\n--b--\r\n"
    )
    plain = body[body.index("--b", 1) :]
    assert await read_form({"Content-Type": content_type}, plain.encode(), rng)
    cases = [(text, plain) for text in mutations(content_type)]
    cases += [(content_type, text) for sample in (plain, body) for text in mutations(sample)]
    for header, text in cases:
        with contextlib.suppress(InvalidRequestError):
            await read_form({"Content-Type": header}, text.encode(), rng)


def field(parameters, value="utf-8"):
    return f"--b\r\nContent-Disposition: form-data; {parameters}\r\n\r\n{value}\r\n"


@pytest.mark.parametrize(
    ("start", "limit", "reason"),
    [
        (lambda count: field("name=_charset_") * count, 16, "more than 16 _charset_ fields"),
        (lambda count: "\r\n" * count, 100, "first 100 lines lack the boundary"),
        (lambda count: field('name="' + ";" * (count - 18) + '"'), 2048, "2048 characters"),
        (lambda count: field("name=b" + "\r\nA: b" * (count - 1)), 128, "incomplete: Too many"),
    ],
)
async def test_a_forms_framing_is_limited(start, limit, reason):
    headers = {"Content-Type": "multipart/form-data; boundary=b"}
    rest = field("name=a", "1") + "--b--"
    fields = await read_form(headers, (start(limit) + rest).encode(), random.Random(1))
    assert fields[-1] == ("a", None, b"1")
    with pytest.raises(InvalidRequestError, match=reason):
        await read_form(headers, (start(limit + 1) + rest).encode(), random.Random(1))


async def test_a_file_name_in_another_encoding_is_named():
    headers = {"Content-Type": "multipart/form-data; boundary=b"}
    body = (field('name=input; filename="caf\xe9"') + "--b--").encode("latin-1")
    with pytest.raises(InvalidRequestError, match=r"a name is not UTF-8: .*caf"):
        await read_form(headers, body, random.Random(1))


async def test_other_tasks_run_between_the_parts_of_a_buffered_form():
    loop = asyncio.get_running_loop()
    stream = aiohttp.StreamReader(mock.Mock(), 2**16, loop=loop)
    stream.feed_data((field("name=a") * 3 + "--b--").encode())
    stream.feed_eof()
    headers = {"Content-Type": "multipart/form-data; boundary=b"}
    events = []
    async for _ in multipart.parts(SimpleNamespace(headers=headers, content=stream), 5):
        events.append("part")
        loop.call_soon(events.append, "other")
    assert events == ["part", "other"] * 3


def sample_archive():
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for name, kind, target in (
            ("data", tarfile.DIRTYPE, ""),
            ("data/" + "\u00e9" * 80, tarfile.REGTYPE, ""),
            ("data/link", tarfile.SYMTYPE, "../.." + "/a" * 60),
            ("data/file", tarfile.REGTYPE, ""),
        ):
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, target
            member.pax_headers = {"size": "0", "mtime": "1.5", "SCHILY.xattr.user.a": "b"}
            archive.addfile(member)
    return packed.getvalue().rstrip(b"\0").ljust(7168, b"\0")


def test_an_accepted_archive_has_only_entries_inside_its_root(tmp_path):
    """Each edit gets a correct checksum, because otherwise nearly all would fail for that reason alone."""
    rng, valid, path = random.Random(1), sample_archive(), tmp_path / "data.tar.gz"
    positions = [position for position, byte in enumerate(valid) if byte not in b"\0\xc3\xa9"]
    accepted = 0
    for _ in range(400):
        data = bytearray(valid)
        for position in rng.sample(positions, 2):
            data[position] = rng.choice(b"\0\xff\x80/.-0123679 \nSLKxg")
            start = position - position % 512
            if data[start + 257 : start + 262] == b"ustar":
                checksum = tarfile.calc_chksums(data[start : start + 512])[0]
                data[start + 148 : start + 156] = b"%06o\0 " % checksum
        path.write_bytes(gzip.compress(data, 1))
        try:
            count = check_archive(path)
        except CliError:
            continue
        accepted += 1
        with tarfile.open(path) as archive:
            names = archive.getnames()
        assert len(names) == count
        assert all(name.split("/")[0] == "data" and ".." not in name.split("/") for name in names)
    assert 0 < accepted < 400


def test_a_damaged_recovery_file_is_rejected_without_quoting_a_key():
    entropy = SeededEntropy("keys")
    rotated = keys.next_keys([keys.first_keys(entropy)], entropy)
    storage = Storage(url="s3://acme/prod", access_key_id="id", secret_access_key="hunter2")
    recovery = RecoveryFile(version=2, cluster_id="c", storage=storage, keys=rotated)
    text = msgspec.json.encode(recovery).decode()
    assert recovery_file.parse(text.encode(), "file") == recovery
    secrets = ["hunter2", *(key.state_key[-20:] for key in rotated.generations), rotated.password]
    errors = []
    for damaged in mutations(text):
        try:
            recovery_file.parse(damaged.encode(), "file")
        except ConfigError as error:
            errors.append(error.message)
    assert errors
    assert not [error for error in errors if any(secret in error for secret in secrets)]


def test_saved_chaos_options_are_read_or_rejected(tmp_path, monkeypatch):
    monkeypatch.setenv("KEY", "a")
    file = tmp_path / "nomadpy-chaos.yaml"
    sample = "fault: [cut=db, split]\nseed: 7\npreview: true\nrate: 1.5\nheader:\n- 'A: ${KEY}'\n"
    file.write_text(sample)
    assert read_saved_options(str(file), {})["header"] == ["A: a"]
    for text in ("", "# Nothing yet.\n", *mutations(sample)):
        file.write_text(text)
        with contextlib.suppress(CliError):
            read_saved_options(str(file), {})


def test_a_damaged_docker_configuration_yields_a_login_or_none(tmp_path, monkeypatch):
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    file = tmp_path / "config.json"
    sample = '{"auths": {"https://a.example:5000/v1/": {"auth": "YTpi", "identitytoken": "t"}}}'
    file.write_text(sample)
    assert docker_login("a.example:5000") == ("YTpi", "t")
    for text in mutations(sample):
        file.write_text(text)
        assert all(isinstance(value, str) for value in docker_login("a.example:5000"))
