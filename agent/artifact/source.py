"""Parse an artifact's `source`, which uses Nomad's go-getter syntax.

    https://HOST/site.tar.gz?checksum=sha256:...     git::https://HOST/repo.git//folder?ref=v1
    s3::https://HOST/bucket/key?region=eu-1          github.com/OWNER/REPO//folder

`KIND::` selects the protocol, which defaults to the URL's scheme. `//` separates the download from the subpath to
take from it. Getter parameters are removed from the URL and merged with the job's `options`.
"""

from collections.abc import Mapping
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit, urlunsplit

import msgspec

from nomadpy.agent.artifact.settings import ArtifactError

_COMMON = frozenset({"archive", "checksum", "filename"})
_RESERVED_OPTIONS = {
    "http": _COMMON,
    "file": _COMMON,
    "git": frozenset({"ref", "depth", "sshkey"}) | _COMMON,
    "s3": frozenset(
        {"region", "version", "aws_access_key_id", "aws_access_key_secret", "aws_access_token"}
    )
    | _COMMON,
}
_KINDS = {
    "http": "http",
    "https": "http",
    "git": "git",
    "ssh": "git",
    "s3": "s3",
    "file": "file",
}
_REPOSITORIES = ("github.com", "gitlab.com", "bitbucket.org")


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """kind: http | git | s3 | file. part: the subpath to take, or "" for everything. options: getter parameters."""

    kind: str
    url: str
    part: str = ""
    options: dict[str, str] = {}

    @property
    def shown(self) -> str:
        """The URL for display, without passwords or parameters."""
        parts = urlsplit(self.url)
        return urlunsplit((parts.scheme, parts.netloc.rpartition("@")[2], parts.path, "", ""))

    @property
    def file_name(self) -> str:
        """The name of the downloaded file."""
        name = self.options.get("filename") or unquote(urlsplit(self.url).path).rpartition("/")[2]
        if "/" in name or name in (".", "..") or "\0" in name:
            raise ArtifactError(f"filename {name!r} is not a valid file name")
        return name


def parse(text: str, options: Mapping[str, str]) -> Source:
    """Parse a source. Raises ArtifactError, whose message omits parameters because they may be secrets."""
    forced, separator, rest = text.strip().partition("::")
    if not separator or not forced.isalnum():
        forced, rest = "", text.strip()
    getter, rest = _expand_shorthand(rest)
    try:
        parts = urlsplit(rest)
    except ValueError as cause:
        raise ArtifactError(f"the artifact source is not a valid URL: {cause}") from cause
    kind = _KINDS.get(forced or getter or parts.scheme, "")
    if not kind:
        raise ArtifactError(
            f"unsupported artifact source {forced or parts.scheme or rest[:40]!r}: use http, https, "
            "git, ssh, s3 or file"
        )
    if kind in ("http", "s3") and parts.scheme not in ("http", "https"):
        raise ArtifactError(f"{kind} sources require an http or https URL, not {parts.scheme}")
    if kind != "file" and not parts.hostname:
        raise ArtifactError(f"the artifact source has no host: {rest[:40]!r}")
    path, _, part = parts.path.partition("//")
    params = dict(parse_qsl(parts.query, keep_blank_values=True))
    params = {**options, **params}
    getter_options = {key: value for key, value in params.items() if key in _RESERVED_OPTIONS[kind]}
    url = urlunsplit(
        (parts.scheme, parts.netloc, path, _query(parts.query, options, getter_options), "")
    )
    return Source(kind=kind, url=url, part=unquote(part).strip("/"), options=getter_options)


def _query(raw_query: str, options: Mapping[str, str], getter_options: Mapping[str, str]) -> str:
    """Build the query string. The URL's own parameters are kept verbatim, because they may repeat or be signed."""
    pairs = [(unquote(pair.partition("=")[0]), pair) for pair in raw_query.split("&") if pair]
    used_keys = {*getter_options, *(key for key, _ in pairs)}
    added = [
        urlencode([pair], quote_via=quote) for pair in options.items() if pair[0] not in used_keys
    ]
    return "&".join([*added, *(pair for key, pair in pairs if key not in getter_options)])


def _expand_shorthand(text: str) -> tuple[str, str]:
    """Expand a shorthand source into its kind and URL. A full URL is returned unchanged, with kind ""."""
    if text.startswith("s3://"):
        return "s3", f"https://{text.removeprefix('s3://')}"
    if "://" in text:
        return "", text
    if text.startswith("/"):
        return "file", f"file://{text}"
    if text.startswith("git@"):
        host, _, path = text.removeprefix("git@").partition(":")
        return "git", f"ssh://git@{host}/{path.removeprefix('/')}"
    if text.partition("/")[0] in _REPOSITORIES:
        address, question, query = text.partition("?")
        address, _, part = address.partition("//")
        host, owner, name, *subpath = (*address.strip("/").split("/"), "", "")
        part = "/".join(segment for segment in (*subpath, part) if segment)
        repository = f"https://{host}/{owner}/{name.removesuffix('.git')}.git"
        return "git", f"{repository}{'//' if part else ''}{part}{question}{query}"
    if ".amazonaws.com/" in text:
        return "s3", f"https://{text}"
    return "", text
