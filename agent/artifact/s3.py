"""Sign download requests for S3 and S3-compatible servers.

Uses AWS Signature Version 4 with an empty body, as documented by Amazon.
"""

import fnmatch
import hashlib
import hmac
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from urllib.parse import quote, unquote, urlencode, urlsplit

import msgspec

from nomadpy.agent.artifact.settings import ArtifactError
from nomadpy.agent.artifact.source import Source

_REGION = re.compile(r"(?:\.|s3-)([a-z]{2,}(?:-[a-z]+){1,2}-\d+)\.amazonaws\.com(?:\.cn)?$")
_NO_BODY = hashlib.sha256(b"").hexdigest()


def with_agent_credentials(source: Source, hosts: Iterable[str]) -> Source:
    """Add credentials from the AWS credential chain, if the job has none and `hosts` matches the endpoint.

    The chain covers the environment, ~/.aws, web identity, and container and instance roles. Blocks. Raises ArtifactError.
    """
    host = urlsplit(source.url).hostname or ""
    if is_signed(source) or not any(fnmatch.fnmatchcase(host, pattern) for pattern in hosts):
        return source
    import botocore.exceptions
    import botocore.session

    try:
        resolved = botocore.session.Session().get_credentials()
        keys = None if resolved is None else resolved.get_frozen_credentials()
    except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError) as cause:
        # Its text may quote a credentials file or the output of a credential process.
        raise ArtifactError(
            f"the agent's AWS credentials cannot be loaded: {type(cause).__name__}",
            recoverable=True,
        ) from cause
    if keys is None:
        return source
    options = {
        "aws_access_key_id": keys.access_key,
        "aws_access_key_secret": keys.secret_key,
        "aws_access_token": keys.token or "",
    }
    return msgspec.structs.replace(source, options=source.options | options)


def is_signed(source: Source) -> bool:
    """Whether the source has credentials, or part of them."""
    return any(source.options.get(name) for name in ("aws_access_key_id", "aws_access_key_secret"))


def request(
    source: Source, now_ns: int, parameters: Mapping[str, str] | None = None
) -> tuple[str, dict[str, str]]:
    """Return the URL and headers of a GET, which is anonymous without credentials. Raises ArtifactError."""
    options = source.options
    parts = urlsplit(source.url)
    version = {"versionId": options["version"]} if options.get("version") else {}
    query = urlencode(sorted((parameters or version).items()), quote_via=quote)
    path = quote(unquote(parts.path), safe="/-_.~")
    url = f"{parts.scheme}://{parts.netloc}{path}{'?' + query if query else ''}"
    key, secret = options.get("aws_access_key_id", ""), options.get("aws_access_key_secret", "")
    if not key and not secret:
        return url, {}
    if not key or not secret:
        raise ArtifactError("aws_access_key_id and aws_access_key_secret must be set together")
    match = _REGION.search(parts.hostname or "")
    region = options.get("region") or (match[1] if match else "us-east-1")
    timestamp = datetime.fromtimestamp(now_ns / 1e9, UTC).strftime("%Y%m%dT%H%M%SZ")
    headers = {
        "host": parts.netloc.rpartition("@")[2],
        "x-amz-content-sha256": _NO_BODY,
        "x-amz-date": timestamp,
    }
    if token := options.get("aws_access_token", ""):
        headers["x-amz-security-token"] = token
    names = ";".join(sorted(headers))
    listed = "".join(f"{name}:{headers[name]}\n" for name in sorted(headers))
    canonical_request = "\n".join(("GET", path, query, listed, names, _NO_BODY))
    scope = f"{timestamp[:8]}/{region}/s3/aws4_request"
    text = "\n".join(
        (
            "AWS4-HMAC-SHA256",
            timestamp,
            scope,
            hashlib.sha256(canonical_request.encode()).hexdigest(),
        )
    )
    signing = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        signing = hmac.digest(signing, part.encode(), "sha256")
    signature = hmac.digest(signing, text.encode(), "sha256").hex()
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={key}/{scope}, SignedHeaders={names}, Signature={signature}"
    )
    return url, headers
