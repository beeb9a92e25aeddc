"""Fetch artifacts from a real web server and a real git repository into a task's directory."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import io
import os
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest

from nomadpy.agent.artifact.fetch import Fetcher
from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.drivers.base import TaskPaths
from nomadpy.models.jobs.task_blocks import TaskArtifact
from nomadpy.runtime.clock import SystemClock
from tests.support.web_files import WebFiles, serving

pytestmark = pytest.mark.real_time


class Sandbox:
    """One task's directory, and a way to fetch into it."""

    def __init__(self, root: Path, web: WebFiles) -> None:
        self.root = root
        self.web = web
        self.local = root / "1/task/local"
        self.local.mkdir(parents=True)
        (root / "1/alloc/data").mkdir(parents=True)
        self.paths = TaskPaths(
            alloc=str(root / "1/alloc"),
            task=str(root / "1/task"),
            local=str(self.local),
            secrets=str(root / "1/task/secrets"),
            logs=str(root / "1/alloc/logs"),
        )

    async def fetch(self, path: str, limits: dict | None = None, **fields) -> None:
        fetcher = Fetcher(ArtifactSettings(**(limits or {})), SystemClock(), self.root / "cache")
        text = path if path.startswith(("http:", "git:", "s3:", "/")) else f"{self.web.base}/{path}"
        work = self.root / "1/work"
        work.mkdir(mode=0o700)
        try:
            artifact = TaskArtifact(getter_source=text, **fields)
            await fetcher.fetch(artifact, work, self.paths, None)
        finally:
            assert not work.exists()


@pytest.fixture
def place(tmp_path: Path) -> Iterator[Sandbox]:
    with serving() as web:
        yield Sandbox(tmp_path, web)


def archive(**files: str) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as tar:
        for name, text in files.items():
            info = tarfile.TarInfo(name.replace("__", "/"))
            info.size = len(text)
            tar.addfile(info, io.BytesIO(text.encode()))
    return buffer.getvalue()


async def test_a_file_keeps_its_name_and_is_executable(place: Sandbox) -> None:
    place.web.files["/tool"] = b"#!/bin/sh\n"
    await place.fetch("tool?token=abc", getter_headers={"X-Who": "me"})
    assert (place.local / "tool").read_bytes() == b"#!/bin/sh\n"
    assert os.access(place.local / "tool", os.X_OK)
    ((path, headers),) = place.web.requests
    assert (path, headers["x-who"]) == ("/tool?token=abc", "me")
    await place.fetch("tool", getter_mode="file", relative_dest="local/bin/other")
    assert (place.local / "bin/other").exists()


async def test_an_archive_with_content_encoding_is_not_decoded_twice(place: Sandbox) -> None:
    place.web.files["/x.tar.gz"] = data = archive(top="t")
    place.web.headers = {"Content-Encoding": "gzip"}
    await place.fetch(f"x.tar.gz?checksum={hashlib.sha256(data).hexdigest()}")
    assert (place.local / "top").read_text() == "t"


async def test_a_password_in_the_url_is_sent_and_not_shown(place: Sandbox) -> None:
    place.web.files["/x"] = b"x"
    url = place.web.base.replace("http://", "http://me:hush@")
    await place.fetch(f"{url}/x")
    ((path, headers),) = place.web.requests
    assert (path, headers["authorization"]) == ("/x", "Basic bWU6aHVzaA==")
    with pytest.raises(ArtifactError) as error:
        await place.fetch(f"{url}/missing")
    assert "hush" not in error.value.message


async def test_an_archive_merges_with_existing_files(place: Sandbox) -> None:
    (place.local / "etc").mkdir()
    (place.local / "etc/mine").write_text("mine")
    place.web.files["/x.tar.gz"] = archive(etc__site="new", top="t")
    await place.fetch("x.tar.gz")
    assert (place.local / "etc/site").read_text() == "new"
    assert (place.local / "etc/mine").read_text() == "mine"
    await place.fetch("x.tar.gz//etc", relative_dest="../alloc/data/part")
    assert os.listdir(place.root / "1/alloc/data/part") == ["site"]
    await place.fetch("x.tar.gz?archive=false")
    assert (place.local / "x.tar.gz").read_bytes() == place.web.files["/x.tar.gz"]


async def test_a_wrong_checksum_leaves_nothing_and_a_right_one_is_fetched_once(
    place: Sandbox,
) -> None:
    place.web.files["/x"] = b"content"
    right = hashlib.sha256(b"content").hexdigest()
    with pytest.raises(ArtifactError, match="expected abab") as error:
        await place.fetch("x?checksum=sha256:" + "ab" * 32)
    assert not error.value.recoverable
    assert os.listdir(place.local) == []
    place.web.requests.clear()
    for _ in range(2):
        await place.fetch(f"x?checksum={right}")
    assert len(place.web.requests) == 1
    # Knowing the checksum is not enough to get the cached file.
    with pytest.raises(ArtifactError, match="404"):
        await place.fetch(f"elsewhere?checksum={right}")
    place.web.files["/SUMS"] = f"{right}  x\n".encode()
    await place.fetch(f"x?checksum=file:{place.web.base}/SUMS")


async def test_a_damaged_cache_is_not_used(place: Sandbox) -> None:
    place.web.files["/x"] = b"content"
    path = "x?checksum=" + hashlib.md5(b"content").hexdigest()
    await place.fetch(path)
    (kept,) = (place.root / "cache").iterdir()
    kept.write_bytes(b"other")
    await place.fetch(path)
    assert (place.local / "x").read_bytes() == b"content"


async def test_errors_redact_the_source_and_report_whether_to_retry(
    place: Sandbox,
) -> None:
    place.web.status["/busy"] = 503
    for path, recoverable in (("busy", True), ("missing", False)):
        with pytest.raises(ArtifactError) as error:
            await place.fetch(f"{path}?token=secret")
        assert error.value.recoverable is recoverable
        assert error.value.message.startswith(f"{place.web.base}/{path}: the server returned")
        assert "secret" not in error.value.message


async def test_redirects_are_followed_without_secrets_to_another_server(place: Sandbox) -> None:
    with serving() as other:
        other.files["/x"] = b"there"
        place.web.moved["/x"] = f"{other.base}/x"
        await place.fetch(
            "x", getter_headers={"Authorization": "secret", "X-Who": "me", "Host": "first"}
        )
        ((_, headers),) = other.requests
    assert f"http://{headers['host']}" == other.base
    assert "authorization" not in headers
    assert headers["x-who"] == "me"
    assert (place.local / "x").read_bytes() == b"there"
    place.web.moved["/loop"] = "/loop"
    with pytest.raises(ArtifactError, match=r"stopped after \d+ redirects"):
        await place.fetch("loop")
    place.web.moved["/file"] = "file:///etc/passwd"
    with pytest.raises(ArtifactError, match="redirects to file URLs are not allowed"):
        await place.fetch("file")


async def test_denied_addresses_are_blocked_directly_by_name_and_by_redirect(
    place: Sandbox,
) -> None:
    place.web.files["/x"] = b"credentials"
    denied = {"denied": ("127.0.0.0/8", "::1/128")}
    port = place.web.base.rpartition(":")[2]
    for url in (f"{place.web.base}/x", f"http://localhost:{port}/x"):
        with pytest.raises(ArtifactError, match=r"artifacts\.deny includes"):
            await place.fetch(url, denied)
        with pytest.raises(ArtifactError, match=r"artifacts\.deny includes"):
            await place.fetch(f"git::{url}.git", denied)
    assert place.web.requests == []


async def test_an_artifact_over_the_node_limit_is_rejected(place: Sandbox) -> None:
    place.web.files["/x"] = b"x" * 1000
    with pytest.raises(ArtifactError, match="exceeds 999 bytes"):
        await place.fetch("x", {"most_bytes": 999})
    assert os.listdir(place.local) == []


async def test_a_tasks_symlinks_are_not_followed(place: Sandbox) -> None:
    place.web.files["/x"] = b"x"
    place.web.files["/x.tar.gz"] = archive(out__x="x")
    outside = place.root / "outside"
    outside.mkdir()
    (place.local / "out").symlink_to(outside)
    with pytest.raises(ArtifactError, match="cannot move it to its destination"):
        await place.fetch("x", relative_dest="local/out")
    await place.fetch("x.tar.gz")
    assert os.listdir(outside) == []
    assert (place.local / "out/x").read_text() == "x"


async def test_host_files_require_operator_opt_in(place: Sandbox) -> None:
    (place.root / "files").mkdir()
    (place.root / "files/x").write_text("x")
    allowed = {"local_paths": (str(place.root / "files"),)}
    await place.fetch(str(place.root / "files/x"), allowed)
    assert (place.local / "x").read_text() == "x"
    for path, settings in (
        (place.root / "files/x", None),
        (place.root / "files/../1/task", allowed),
    ):
        with pytest.raises(ArtifactError, match="does not allow artifacts from that path"):
            await place.fetch(str(path), settings)


async def test_a_repository_is_fetched_at_the_commit_that_the_job_names(place: Sandbox) -> None:
    work, bare = place.root / "work", place.root / "repositories/site.git"

    def git(*arguments: str) -> str:
        git_options = ["-c", "user.name=n", "-c", "user.email=e", "-c", "init.defaultBranch=main"]
        return subprocess.run(
            ["git", *git_options, *arguments], cwd=work, check=True, capture_output=True, text=True
        ).stdout.strip()

    work.mkdir()
    git("init", "-q")
    commits = []
    for number in range(3):
        (work / "folder").mkdir(exist_ok=True)
        (work / "folder/page").write_text(str(number))
        git("add", ".")
        git("commit", "-qm", str(number))
        commits.append(git("rev-parse", "HEAD"))
    git("tag", "v1", commits[1])
    git("clone", "-q", "--bare", str(work), str(bare))
    place.web.repositories = bare.parent
    url = f"git::{place.web.base}/site.git"
    for query, text in (
        ("", "2"),
        ("?ref=v1", "1"),
        (f"?ref={commits[0]}", "0"),
        ("?ref=main", "2"),
    ):
        await place.fetch(f"{url}//folder{query}", relative_dest="local/site")
        assert (place.local / "site/page").read_text() == text
    with pytest.raises(ArtifactError) as error:
        await place.fetch(f"{url}?ref=nothing".replace("http://", "http://me:secret@"))
    assert "nothing" in error.value.message
    assert "secret" not in error.value.message
    signed = [headers.get("authorization", "") for _, headers in place.web.requests]
    assert signed[-1].startswith("Basic ")
    with pytest.raises(ArtifactError, match="expected a git reference"):
        await place.fetch(f"{url}?ref=--upload-pack=x")


async def test_many_allocations_that_start_together_fetch_once(place: Sandbox) -> None:
    place.web.files["/x"] = b"content"
    fetcher = Fetcher(ArtifactSettings(), SystemClock(), place.root / "cache")
    text = f"{place.web.base}/x?checksum={hashlib.sha256(b'content').hexdigest()}"

    async def download(number: int) -> None:
        work = place.root / f"1/work-{number}"
        work.mkdir()
        artifact = TaskArtifact(getter_source=text, relative_dest=f"local/{number}")
        await fetcher.fetch(artifact, work, place.paths, None)

    await asyncio.gather(*(download(number) for number in range(10)))
    assert len(place.web.requests) == 1
    assert all((place.local / str(n) / "x").exists() for n in range(10))


async def test_the_shared_directory_itself_is_a_destination(place: Sandbox) -> None:
    place.web.files["/x"] = b"x"
    await place.fetch("x", relative_dest=place.paths.alloc)
    assert (place.root / "1/alloc/x").exists()


async def test_only_spaces_are_escaped_in_urls_and_redirects(place: Sandbox) -> None:
    signed = "/a%2Bb%3D?sig=x%2Fy%3A%7E"
    place.web.moved["/my%20%C3%A9"] = signed
    place.web.files["/a%2Bb%3D"] = b"x"
    await place.fetch("my é?id=1&id=2&raw&archive=false&s=a+b/c")
    assert [path for path, _ in place.web.requests] == [
        "/my%20%C3%A9?id=1&id=2&raw&s=a+b/c",
        signed,
    ]
    assert os.listdir(place.local) == ["my é"]


async def test_a_bad_header_or_pattern_is_the_jobs_error(place: Sandbox) -> None:
    place.web.files["/x.tgz"] = archive(a="a")
    with pytest.raises(ArtifactError, match="line break"):
        await place.fetch("x.tgz", getter_headers={"X-Token": "hush\n"})
    with pytest.raises(ArtifactError, match=r"b\*\*"):
        await place.fetch("x.tgz//b**")


async def test_the_agents_umask_does_not_lock_a_task_out(place: Sandbox) -> None:
    place.web.files["/x.tgz"] = archive(b__c="c")
    before = os.umask(0o077)
    try:
        await place.fetch("x.tgz", relative_dest="local/a")
    finally:
        os.umask(before)
    modes = [path.stat().st_mode & 0o777 for path in sorted(place.local.rglob("*"))]
    assert modes == [0o755, 0o755, 0o644]


async def test_a_stored_gzip_encoding_is_undone_within_the_size_limit(place: Sandbox) -> None:
    place.web.headers["Content-Encoding"] = "gzip"
    place.web.files["/big.json"] = gzip.compress(b" " * 3_000_000)
    await place.fetch("big.json")
    assert (place.local / "big.json").read_bytes() == b" " * 3_000_000
    with pytest.raises(ArtifactError, match="http_max_size"):
        await place.fetch("big.json", {"most_bytes": 1_000_000})
    place.web.files["/cut.json"] = gzip.compress(b"{}")[:-4]
    with pytest.raises(ArtifactError, match="truncated"):
        await place.fetch("cut.json")


async def test_a_url_without_a_file_name_works_in_file_mode(place: Sandbox) -> None:
    place.web.files["/export/"] = b"x"
    await place.fetch("export/", getter_mode="file", relative_dest="local/out")
    assert (place.local / "out").read_bytes() == b"x"


async def test_a_checksum_list_may_name_files_by_path(place: Sandbox) -> None:
    place.web.files["/v1/linux/app"] = b"app"
    listing = f"{'0' * 64}  darwin/app\n{hashlib.sha256(b'app').hexdigest()}  linux/app\n"
    place.web.files["/v1/SUMS"] = listing.encode()
    await place.fetch(f"v1/linux/app?checksum=file:{place.web.base}/v1/SUMS")
    assert (place.local / "app").read_bytes() == b"app"


async def test_a_clone_has_its_tags_and_remote_but_no_password(place: Sandbox) -> None:
    place.web.repositories = place.root
    subprocess.run(
        "git init -q r.git && cd r.git && git config user.name a && git config user.email a@example.org"
        " && git commit -q --allow-empty -m 1 && git tag -a -m x v1 && git commit -q --allow-empty -m 2",
        shell=True,
        cwd=place.root,
        check=True,
    )
    source = f"git::{place.web.base.replace('://', '://me:hunter2@')}/r.git"
    with pytest.raises(ArtifactError, match="checksum cannot be verified"):
        await place.fetch(source, getter_options={"checksum": "sha256:" + "0" * 64})
    await place.fetch(source)
    output = subprocess.getoutput(
        f"cd {place.local}; git describe --tags; git remote get-url origin"
    )
    assert output.startswith("v1-1-g")
    assert output.endswith(f"\n{place.web.base}/r.git")


def listing(*keys: str) -> bytes:
    rows = "".join(f"<Contents><Key>{key}</Key></Contents>" for key in keys)
    return f'<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{rows}</ListBucketResult>'.encode()


async def test_an_s3_prefix_becomes_a_directory(place: Sandbox) -> None:
    place.web.files["/bucket/"] = listing("conf/", "conf/a b", "conf/sub/c")
    place.web.files |= {"/bucket/conf/a%20b": b"1", "/bucket/conf/sub/c": b"2"}
    source = f"s3::{place.web.base}/bucket/conf"
    await place.fetch(source)
    assert [(place.local / name).read_text() for name in ("a b", "sub/c")] == ["1", "2"]
    with pytest.raises(ArtifactError, match="more than 2 objects"):
        await place.fetch(source, {"most_files": 2})
    for keys, reason in ((["conf/../../x"], "outside the destination"), ([], "no object")):
        place.web.files["/bucket/"] = listing(*keys)
        with pytest.raises(ArtifactError, match=reason):
            await place.fetch(source)


async def test_listed_s3_hosts_get_the_agents_credentials_signed_as_aws_does(
    place: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    (place.root / "aws").write_text("[default]\naws_access_key_id=AK\naws_secret_access_key=SK\n")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(place.root / "aws"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    place.web.status["/bucket/"] = 403
    source = f"s3::{place.web.base}/bucket/a b/"
    with pytest.raises(ArtifactError, match="s3_credential_hosts"):
        await place.fetch(source, {"s3_credential_hosts": ("*.amazonaws.com",)})
    assert "authorization" not in place.web.requests[-1][1]
    with pytest.raises(ArtifactError, match="403"):
        await place.fetch(source, {"s3_credential_hosts": ("127.0.0.1",)})

    path, headers = place.web.requests[-1]
    signed = {name: value for name, value in headers.items() if name.startswith("x-amz-")}
    request = botocore.awsrequest.AWSRequest("GET", place.web.base + path, signed)
    request.context["timestamp"] = headers["x-amz-date"]
    aws = botocore.auth.S3SigV4Auth(botocore.credentials.Credentials("AK", "SK"), "s3", "us-east-1")
    expected = aws.signature(aws.string_to_sign(request, aws.canonical_request(request)), request)
    assert headers["authorization"].endswith(f"Signature={expected}")
