"""Fetch artifacts from a real web server and a real git repository into a task's directory."""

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
ON_LOOPBACK = {"denied": ("169.254.0.0/16", "fe80::/10", "fd00:ec2::254/128")}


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
        fetcher = Fetcher(
            ArtifactSettings(**ON_LOOPBACK | (limits or {})), SystemClock(), self.root / "cache"
        )
        text = path if path.startswith(("http:", "git:", "s3:", "/")) else f"{self.web.base}/{path}"
        work = self.root / "1/work"
        work.mkdir(mode=0o700)
        try:
            artifact = TaskArtifact(getter_source=text, **fields)
            await fetcher.fetch(artifact, work, self.paths, None)
        finally:
            assert not work.exists()


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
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


async def test_a_file_keeps_its_name_and_is_executable(sandbox: Sandbox) -> None:
    sandbox.web.files["/tool"] = b"#!/bin/sh\n"
    await sandbox.fetch("tool?token=abc", getter_headers={"X-Who": "me"})
    assert (sandbox.local / "tool").read_bytes() == b"#!/bin/sh\n"
    assert os.access(sandbox.local / "tool", os.X_OK)
    ((path, headers),) = sandbox.web.requests
    assert (path, headers["x-who"]) == ("/tool?token=abc", "me")
    await sandbox.fetch("tool", getter_mode="file", relative_dest="local/bin/other")
    assert (sandbox.local / "bin/other").exists()


async def test_an_archive_with_content_encoding_is_not_decoded_twice(sandbox: Sandbox) -> None:
    sandbox.web.files["/x.tar.gz"] = data = archive(top="t")
    sandbox.web.headers = {"Content-Encoding": "gzip"}
    await sandbox.fetch(f"x.tar.gz?checksum={hashlib.sha256(data).hexdigest()}")
    assert (sandbox.local / "top").read_text() == "t"


async def test_a_password_in_the_url_is_sent_and_not_shown(sandbox: Sandbox) -> None:
    sandbox.web.files["/x"] = b"x"
    url = sandbox.web.base.replace("http://", "http://me:hush@")
    await sandbox.fetch(f"{url}/x")
    ((path, headers),) = sandbox.web.requests
    assert (path, headers["authorization"]) == ("/x", "Basic bWU6aHVzaA==")
    with pytest.raises(ArtifactError) as error:
        await sandbox.fetch(f"{url}/missing")
    assert "hush" not in error.value.message


async def test_an_archive_merges_with_existing_files(sandbox: Sandbox) -> None:
    (sandbox.local / "etc").mkdir()
    (sandbox.local / "etc/mine").write_text("mine")
    sandbox.web.files["/x.tar.gz"] = archive(etc__site="new", top="t")
    await sandbox.fetch("x.tar.gz")
    assert (sandbox.local / "etc/site").read_text() == "new"
    assert (sandbox.local / "etc/mine").read_text() == "mine"
    await sandbox.fetch("x.tar.gz//etc", relative_dest="../alloc/data/part")
    assert os.listdir(sandbox.root / "1/alloc/data/part") == ["site"]
    await sandbox.fetch("x.tar.gz?archive=false")
    assert (sandbox.local / "x.tar.gz").read_bytes() == sandbox.web.files["/x.tar.gz"]


async def test_a_wrong_checksum_leaves_nothing_and_a_right_one_is_fetched_once(
    sandbox: Sandbox,
) -> None:
    sandbox.web.files["/x"] = b"content"
    right = hashlib.sha256(b"content").hexdigest()
    with pytest.raises(ArtifactError, match="expected abab") as error:
        await sandbox.fetch("x?checksum=sha256:" + "ab" * 32)
    assert not error.value.recoverable
    assert os.listdir(sandbox.local) == []
    sandbox.web.requests.clear()
    for _ in range(2):
        await sandbox.fetch(f"x?checksum={right}")
    assert len(sandbox.web.requests) == 1
    # Knowing the checksum is not enough to get the cached file.
    with pytest.raises(ArtifactError, match="404"):
        await sandbox.fetch(f"elsewhere?checksum={right}")
    sandbox.web.files["/SUMS"] = f"{right}  x\n".encode()
    await sandbox.fetch(f"x?checksum=file:{sandbox.web.base}/SUMS")


async def test_a_damaged_cache_is_not_used(sandbox: Sandbox) -> None:
    sandbox.web.files["/x"] = b"content"
    path = "x?checksum=" + hashlib.md5(b"content").hexdigest()
    await sandbox.fetch(path)
    (cached,) = (sandbox.root / "cache").iterdir()
    cached.write_bytes(b"other")
    await sandbox.fetch(path)
    assert (sandbox.local / "x").read_bytes() == b"content"


async def test_errors_redact_the_source_and_report_whether_to_retry(
    sandbox: Sandbox,
) -> None:
    sandbox.web.status["/busy"] = 503
    for path, recoverable in (("busy", True), ("missing", False)):
        with pytest.raises(ArtifactError) as error:
            await sandbox.fetch(f"{path}?token=secret")
        assert error.value.recoverable is recoverable
        assert error.value.message.startswith(f"{sandbox.web.base}/{path}: the server returned")
        assert "secret" not in error.value.message


async def test_redirects_are_followed_without_secrets_to_another_server(sandbox: Sandbox) -> None:
    with serving() as other:
        other.files["/x"] = b"there"
        sandbox.web.moved["/x"] = f"{other.base}/x"
        await sandbox.fetch(
            "x", getter_headers={"Authorization": "secret", "X-Who": "me", "Host": "first"}
        )
        ((_, headers),) = other.requests
    assert f"http://{headers['host']}" == other.base
    assert "authorization" not in headers
    assert headers["x-who"] == "me"
    assert (sandbox.local / "x").read_bytes() == b"there"
    sandbox.web.moved["/loop"] = "/loop"
    with pytest.raises(ArtifactError, match=r"stopped after \d+ redirects"):
        await sandbox.fetch("loop")
    sandbox.web.moved["/file"] = "file:///etc/passwd"
    with pytest.raises(ArtifactError, match="redirects to file URLs are not allowed"):
        await sandbox.fetch("file")


async def test_denied_addresses_are_blocked_directly_by_name_and_by_redirect(
    sandbox: Sandbox,
) -> None:
    sandbox.web.files["/x"] = b"credentials"
    denied = {"denied": ("127.0.0.0/8", "::1/128")}
    port = sandbox.web.base.rpartition(":")[2]
    for url in (f"{sandbox.web.base}/x", f"http://localhost:{port}/x"):
        with pytest.raises(ArtifactError, match=r"artifacts\.deny includes"):
            await sandbox.fetch(url, denied)
        with pytest.raises(ArtifactError, match=r"artifacts\.deny includes"):
            await sandbox.fetch(f"git::{url}.git", denied)
    assert sandbox.web.requests == []


async def test_an_artifact_over_the_node_limit_is_rejected(sandbox: Sandbox) -> None:
    sandbox.web.files["/x"] = b"x" * 1000
    with pytest.raises(ArtifactError, match="exceeds 999 bytes"):
        await sandbox.fetch("x", {"most_bytes": 999})
    assert os.listdir(sandbox.local) == []


async def test_a_tasks_symlinks_are_not_followed(sandbox: Sandbox) -> None:
    sandbox.web.files["/x"] = b"x"
    sandbox.web.files["/x.tar.gz"] = archive(out__x="x")
    outside = sandbox.root / "outside"
    outside.mkdir()
    (sandbox.local / "out").symlink_to(outside)
    with pytest.raises(ArtifactError, match="cannot move it to its destination"):
        await sandbox.fetch("x", relative_dest="local/out")
    await sandbox.fetch("x.tar.gz")
    assert os.listdir(outside) == []
    assert (sandbox.local / "out/x").read_text() == "x"


async def test_host_files_require_operator_opt_in(sandbox: Sandbox) -> None:
    (sandbox.root / "files").mkdir()
    (sandbox.root / "files/x").write_text("x")
    allowed = {"local_paths": (str(sandbox.root / "files"),)}
    await sandbox.fetch(str(sandbox.root / "files/x"), allowed)
    assert (sandbox.local / "x").read_text() == "x"
    for path, settings in (
        (sandbox.root / "files/x", None),
        (sandbox.root / "files/../1/task", allowed),
    ):
        with pytest.raises(ArtifactError, match="does not allow artifacts from that path"):
            await sandbox.fetch(str(path), settings)


async def test_a_repository_is_fetched_at_the_commit_that_the_job_names(sandbox: Sandbox) -> None:
    work, bare = sandbox.root / "work", sandbox.root / "repositories/site.git"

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
    sandbox.web.repositories = bare.parent
    url = f"git::{sandbox.web.base}/site.git"
    for query, text in (
        ("", "2"),
        ("?ref=v1", "1"),
        (f"?ref={commits[0]}", "0"),
        ("?ref=main", "2"),
    ):
        await sandbox.fetch(f"{url}//folder{query}", relative_dest="local/site")
        assert (sandbox.local / "site/page").read_text() == text
    with pytest.raises(ArtifactError) as error:
        await sandbox.fetch(f"{url}?ref=nothing".replace("http://", "http://me:secret@"))
    assert "nothing" in error.value.message
    assert "secret" not in error.value.message
    signed = [headers.get("authorization", "") for _, headers in sandbox.web.requests]
    assert signed[-1].startswith("Basic ")
    with pytest.raises(ArtifactError, match="expected a git reference"):
        await sandbox.fetch(f"{url}?ref=--upload-pack=x")


async def test_many_allocations_that_start_together_fetch_once(sandbox: Sandbox) -> None:
    sandbox.web.files["/x"] = b"content"
    fetcher = Fetcher(ArtifactSettings(**ON_LOOPBACK), SystemClock(), sandbox.root / "cache")
    text = f"{sandbox.web.base}/x?checksum={hashlib.sha256(b'content').hexdigest()}"

    async def download(number: int) -> None:
        work = sandbox.root / f"1/work-{number}"
        work.mkdir()
        artifact = TaskArtifact(getter_source=text, relative_dest=f"local/{number}")
        await fetcher.fetch(artifact, work, sandbox.paths, None)

    await asyncio.gather(*(download(number) for number in range(10)))
    assert len(sandbox.web.requests) == 1
    assert all((sandbox.local / str(n) / "x").exists() for n in range(10))


async def test_the_shared_directory_itself_is_a_destination(sandbox: Sandbox) -> None:
    sandbox.web.files["/x"] = b"x"
    await sandbox.fetch("x", relative_dest=sandbox.paths.alloc)
    assert (sandbox.root / "1/alloc/x").exists()


async def test_only_spaces_are_escaped_in_urls_and_redirects(sandbox: Sandbox) -> None:
    signed = "/a%2Bb%3D?sig=x%2Fy%3A%7E"
    sandbox.web.moved["/my%20%C3%A9"] = signed
    sandbox.web.files["/a%2Bb%3D"] = b"x"
    await sandbox.fetch("my é?id=1&id=2&raw&archive=false&s=a+b/c")
    assert [path for path, _ in sandbox.web.requests] == [
        "/my%20%C3%A9?id=1&id=2&raw&s=a+b/c",
        signed,
    ]
    assert os.listdir(sandbox.local) == ["my é"]


async def test_a_bad_header_or_pattern_is_the_jobs_error(sandbox: Sandbox) -> None:
    sandbox.web.files["/x.tgz"] = archive(a="a")
    with pytest.raises(ArtifactError, match="line break"):
        await sandbox.fetch("x.tgz", getter_headers={"X-Token": "hush\n"})
    with pytest.raises(ArtifactError, match=r"b\*\*"):
        await sandbox.fetch("x.tgz//b**")


async def test_the_agents_umask_does_not_lock_a_task_out(sandbox: Sandbox) -> None:
    sandbox.web.files["/x.tgz"] = archive(b__c="c")
    before = os.umask(0o077)
    try:
        await sandbox.fetch("x.tgz", relative_dest="local/a")
    finally:
        os.umask(before)
    modes = [path.stat().st_mode & 0o777 for path in sorted(sandbox.local.rglob("*"))]
    assert modes == [0o755, 0o755, 0o644]


async def test_a_stored_gzip_encoding_is_undone_within_the_size_limit(sandbox: Sandbox) -> None:
    sandbox.web.headers["Content-Encoding"] = "gzip"
    sandbox.web.files["/big.json"] = gzip.compress(b" " * 3_000_000)
    await sandbox.fetch("big.json")
    assert (sandbox.local / "big.json").read_bytes() == b" " * 3_000_000
    with pytest.raises(ArtifactError, match="http_max_size"):
        await sandbox.fetch("big.json", {"most_bytes": 1_000_000})
    sandbox.web.files["/cut.json"] = gzip.compress(b"{}")[:-4]
    with pytest.raises(ArtifactError, match="truncated"):
        await sandbox.fetch("cut.json")


async def test_a_url_without_a_file_name_works_in_file_mode(sandbox: Sandbox) -> None:
    sandbox.web.files["/export/"] = b"x"
    await sandbox.fetch("export/", getter_mode="file", relative_dest="local/out")
    assert (sandbox.local / "out").read_bytes() == b"x"


async def test_a_checksum_list_may_name_files_by_path(sandbox: Sandbox) -> None:
    sandbox.web.files["/v1/linux/app"] = b"app"
    listing = f"{'0' * 64}  darwin/app\n{hashlib.sha256(b'app').hexdigest()}  linux/app\n"
    sandbox.web.files["/v1/SUMS"] = listing.encode()
    await sandbox.fetch(f"v1/linux/app?checksum=file:{sandbox.web.base}/v1/SUMS")
    assert (sandbox.local / "app").read_bytes() == b"app"


async def test_a_clone_has_its_tags_and_remote_but_no_password(sandbox: Sandbox) -> None:
    sandbox.web.repositories = sandbox.root
    subprocess.run(
        "git init -q r.git && cd r.git && git config user.name a && git config user.email a@example.org"
        " && git commit -q --allow-empty -m 1 && git tag -a -m x v1 && git commit -q --allow-empty -m 2",
        shell=True,
        cwd=sandbox.root,
        check=True,
    )
    source = f"git::{sandbox.web.base.replace('://', '://me:hunter2@')}/r.git"
    with pytest.raises(ArtifactError, match="checksum cannot be verified"):
        await sandbox.fetch(source, getter_options={"checksum": "sha256:" + "0" * 64})
    await sandbox.fetch(source)
    output = subprocess.getoutput(
        f"cd {sandbox.local}; git describe --tags; git remote get-url origin"
    )
    assert output.startswith("v1-1-g")
    assert output.endswith(f"\n{sandbox.web.base}/r.git")


def listing(*keys: str) -> bytes:
    rows = "".join(f"<Contents><Key>{key}</Key></Contents>" for key in keys)
    return f'<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{rows}</ListBucketResult>'.encode()


async def test_an_s3_prefix_becomes_a_directory(sandbox: Sandbox) -> None:
    sandbox.web.files["/bucket/"] = listing("conf/", "conf/a b", "conf/sub/c")
    sandbox.web.files |= {"/bucket/conf/a%20b": b"1", "/bucket/conf/sub/c": b"2"}
    source = f"s3::{sandbox.web.base}/bucket/conf"
    await sandbox.fetch(source)
    assert [(sandbox.local / name).read_text() for name in ("a b", "sub/c")] == ["1", "2"]
    with pytest.raises(ArtifactError, match="more than 2 objects"):
        await sandbox.fetch(source, {"most_files": 2})
    for keys, reason in ((["conf/../../x"], "outside the destination"), ([], "no object")):
        sandbox.web.files["/bucket/"] = listing(*keys)
        with pytest.raises(ArtifactError, match=reason):
            await sandbox.fetch(source)


async def test_listed_s3_hosts_get_the_agents_credentials_signed_as_aws_does(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    (sandbox.root / "aws").write_text("[default]\naws_access_key_id=AK\naws_secret_access_key=SK\n")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(sandbox.root / "aws"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    sandbox.web.status["/bucket/"] = 403
    source = f"s3::{sandbox.web.base}/bucket/a b/"
    with pytest.raises(ArtifactError, match="s3_credential_hosts"):
        await sandbox.fetch(source, {"s3_credential_hosts": ("*.amazonaws.com",)})
    assert "authorization" not in sandbox.web.requests[-1][1]
    with pytest.raises(ArtifactError, match="403"):
        await sandbox.fetch(source, {"s3_credential_hosts": ("127.0.0.1",)})

    path, headers = sandbox.web.requests[-1]
    signed = {name: value for name, value in headers.items() if name.startswith("x-amz-")}
    request = botocore.awsrequest.AWSRequest("GET", sandbox.web.base + path, signed)
    request.context["timestamp"] = headers["x-amz-date"]
    aws = botocore.auth.S3SigV4Auth(botocore.credentials.Credentials("AK", "SK"), "s3", "us-east-1")
    expected = aws.signature(aws.string_to_sign(request, aws.canonical_request(request)), request)
    assert headers["authorization"].endswith(f"Signature={expected}")
