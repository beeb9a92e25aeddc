"""Parsing artifact sources, checksums and destinations."""

from pathlib import Path

import pytest

from nomadpy.agent.artifact import checksum, destination, s3, source
from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.artifact.source import Source
from nomadpy.agent.drivers.base import TaskPaths

PATHS = TaskPaths(
    alloc="/a/1/alloc",
    task="/a/1/web",
    local="/a/1/web/local",
    secrets="/a/1/web/secrets",
    logs="/a/1/alloc/logs",
)


@pytest.mark.parametrize(
    ("text", "kind", "url", "part", "options"),
    [
        ("https://h/x.zip", "http", "https://h/x.zip", "", {}),
        (
            "https://h/x.zip//sub/one?archive=zip&v=1",
            "http",
            "https://h/x.zip?v=1",
            "sub/one",
            {"archive": "zip"},
        ),
        ("git::https://h/r.git//sub?ref=v1", "git", "https://h/r.git", "sub", {"ref": "v1"}),
        ("git@h:o/r.git", "git", "ssh://git@h/o/r.git", "", {}),
        ("github.com/o/r", "git", "https://github.com/o/r.git", "", {}),
        (
            "github.com/o/r//sub?ref=main",
            "git",
            "https://github.com/o/r.git",
            "sub",
            {"ref": "main"},
        ),
        (
            "s3::http://h:9000/bucket/key.tgz?region=eu",
            "s3",
            "http://h:9000/bucket/key.tgz",
            "",
            {"region": "eu"},
        ),
        (
            "s3://b.s3-eu-west-1.amazonaws.com/k",
            "s3",
            "https://b.s3-eu-west-1.amazonaws.com/k",
            "",
            {},
        ),
        ("git::git@host.example:/srv/r.git", "git", "ssh://git@host.example/srv/r.git", "", {}),
        ("bucket.s3.amazonaws.com/key", "s3", "https://bucket.s3.amazonaws.com/key", "", {}),
        ("/srv/files/x", "file", "file:///srv/files/x", "", {}),
        ("file:///srv/files/x", "file", "file:///srv/files/x", "", {}),
        (" https://h/x ", "http", "https://h/x", "", {}),
    ],
)
def test_sources_are_read_as_nomads_getter_does(text, kind, url, part, options) -> None:
    assert source.parse(text, {}) == Source(kind=kind, url=url, part=part, options=options)


@pytest.mark.parametrize(
    "text", ["", "ftp://h/x", "hg::https://h/x", "x.zip", "s3::ftp://h/x", "http://[::1/x", "git::"]
)
def test_other_sources_are_rejected(text) -> None:
    with pytest.raises(ArtifactError):
        source.parse(text, {})


def test_options_add_to_the_parameters_of_the_url() -> None:
    parsed = source.parse("https://h/x?archive=false", {"archive": "zip", "token": "s"})
    assert parsed == Source(kind="http", url="https://h/x?token=s", options={"archive": "false"})


def test_displayed_sources_omit_secrets() -> None:
    parsed = source.parse("https://me:secret@h/x.zip?token=secret", {})
    assert parsed.shown == "https://h/x.zip"


def test_a_file_name_cannot_be_a_path() -> None:
    for name in ("../x", "..", "a/b"):
        with pytest.raises(ArtifactError):
            _ = source.parse("https://h/x", {"filename": name}).file_name


@pytest.mark.parametrize("text", ["sha256:" + "ab" * 32, "AB" * 32, "SHA256:" + "ab" * 32])
def test_the_checksum_type_is_optional(text) -> None:
    parsed = checksum.parse(text)
    assert parsed == checksum.Checksum("sha256", "ab" * 32)


@pytest.mark.parametrize("text", ["sha256:ab", "crc:" + "ab" * 16, "zz" * 32, "md5:" + "ab" * 32])
def test_other_checksums_are_rejected(text) -> None:
    with pytest.raises(ArtifactError, match="invalid checksum"):
        checksum.parse(text)


def test_all_checksum_file_formats_are_parsed() -> None:
    first, second = "ab" * 32, "cd" * 32
    for text in (
        f"{first}  other\n{second}  x.zip\n",
        f"{second} *x.zip\r\n",
        f"{second}  ./x.zip\n",
        f"SHA256 (x.zip) = {second}\n",
        f"{second}\n",
    ):
        assert checksum.from_list(text, "x.zip").digest == second
    with pytest.raises(ArtifactError, match="has no entry for"):
        checksum.from_list(f"{first}  other\n", "x.zip")


@pytest.mark.parametrize(
    ("text", "top", "names"),
    [
        ("local/", PATHS.task, ["local"]),
        ("local/a/../b", PATHS.task, ["local", "b"]),
        ("/local/x", PATHS.task, ["local", "x"]),
        ("/a/1/alloc/data/x", PATHS.alloc, ["data", "x"]),
        ("../alloc/data", PATHS.alloc, ["data"]),
        ("/a/1/web/secrets/k", PATHS.task, ["secrets", "k"]),
    ],
)
def test_destinations_resolve_inside_the_task_directories(text, top, names) -> None:
    assert destination.destination(text, PATHS) == (Path(top), names)


@pytest.mark.parametrize(
    "text", ["../x", "../../2/web/local", "local/../../x", "../webs/x", "a\0b"]
)
def test_escaping_destinations_are_rejected(text) -> None:
    with pytest.raises(ArtifactError, match="is outside"):
        destination.destination(text, PATHS)


@pytest.mark.parametrize(
    "ip", ["169.254.169.254", "::ffff:169.254.169.254", "fe80::1%eth0", "fd00:ec2::254"]
)
def test_metadata_addresses_are_denied(ip) -> None:
    with pytest.raises(ArtifactError, match="are blocked on this node"):
        ArtifactSettings().check_address(ip)
    ArtifactSettings(denied=()).check_address(ip)
    ArtifactSettings().check_address("10.0.0.1")


def test_requests_to_s3_are_signed_as_amazon_documents() -> None:
    # The example of a GET in Amazon's documentation of signature version 4, without its Range header.
    s3_source = Source(
        kind="s3",
        url="https://examplebucket.s3.amazonaws.com/test.txt",
        options={
            "aws_access_key_id": "AKIAIOSFODNN7EXAMPLE",
            "aws_access_key_secret": "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
        },
    )
    url, headers = s3.request(s3_source, 1_369_353_600_000_000_000)
    assert url == s3_source.url
    assert headers["x-amz-date"] == "20130524T000000Z"
    assert (
        "Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request"
        in headers["authorization"]
    )
    assert s3.request(Source(kind="s3", url=s3_source.url), 0) == (s3_source.url, {})


@pytest.mark.parametrize(
    ("host", "region"),
    [
        ("b.s3.eu-west-1.amazonaws.com", "eu-west-1"),
        ("s3-us-gov-west-1.amazonaws.com", "us-gov-west-1"),
        ("b.s3.dualstack.eu-west-1.amazonaws.com", "eu-west-1"),
        ("b.s3-fips.us-east-2.amazonaws.com", "us-east-2"),
        ("b.s3.cn-north-1.amazonaws.com.cn", "cn-north-1"),
        ("s3-external-1.amazonaws.com", "us-east-1"),
    ],
)
def test_a_request_to_s3_is_signed_for_the_region_of_its_host(host: str, region: str) -> None:
    keys = {"aws_access_key_id": "a", "aws_access_key_secret": "b"}
    _, headers = s3.request(Source(kind="s3", url=f"https://{host}/x", options=keys), 0)
    assert f"/{region}/s3/" in headers["authorization"]
