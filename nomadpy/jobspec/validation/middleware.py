"""Validate ingress middleware. All namespaces share one HAProxy, so it must accept whatever passes, at a bounded cost.

Errors never quote header values or password hashes.
"""

import ipaddress
import re
from collections.abc import Iterable, Iterator, Sequence

import msgspec
lazy import re2

from nomadpy.jobspec.validation.patterns import valid_label
from nomadpy.models.network.ingress import is_valid_path
from nomadpy.models.network.middleware import (
    GROUP_REFERENCE,
    MAX_BLOCKS,
    NAME,
    VARIABLES,
    BasicAuth,
    Cors,
    ForwardAuth,
    Middleware,
    Rewrite,
    plain_name,
)
from nomadpy.runtime.units import SECOND

MAX_BYTES = 60_000
MAX_PAGE_BYTES = 15_000
MAX_HEADER_BYTES = 8000
MAX_ENTRIES = 50
MAX_GROUPS = 7
"""HAProxy has nine back references, and two hold the text around the match."""

_TOKEN = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,99}")
_FRAMING = frozenset(("connection", "content-length", "te", "transfer-encoding", "upgrade"))
_USER_NAME = r"[\w.@+~-]{1,100}"
_USER = re.compile(
    _USER_NAME + r":(\$2[aby]\$(0[4-9]|10)\$[./A-Za-z0-9]{53}"
    r"|\$(apr1|1)\$[./A-Za-z0-9]{1,8}\$[./A-Za-z0-9]{22}|\{SHA\}[+/A-Za-z0-9]{27}=)",
    re.ASCII,
)
_MEMBER = r"(?:[^\\\[\]-]|\\[^A-Za-z0-9])"
_CLASS = (
    rf"\[(?!([:.=])(?:\\.|[^\]\\])*\\?\1\])\^?+(?!\])-?(?:\\[dswDSW]|{_MEMBER}(?:-{_MEMBER})?)*-?\]"
)
_ATOM = rf"(?:[^\\\[(){{}}|^$*+?]|\\[^A-Za-z0-9]|\\[dswDSW]|{_CLASS})"
_REGEX_PIECE = re.compile(
    rf"{_ATOM}(?:(?:[*+?]|\{{\d{{1,3}}(?:,\d{{0,3}})?\}})\??)?|\(\?i\)|\((?:\?:)?|\)\??|[|^$]"
)
"""The syntax that Go and PCRE interpret identically, except repeated groups, which can take exponential time in PCRE."""


def middleware_errors(blocks: Sequence[Middleware]) -> Iterator[str]:
    """Yield the validation errors in a route's or a definition's middleware."""
    if len(blocks) > MAX_BLOCKS or len(msgspec.json.encode(blocks)) > MAX_BYTES:
        yield f"middleware is limited to {MAX_BLOCKS} blocks and {MAX_BYTES} bytes"
        return
    for block in blocks:
        yield from _access_errors(block)
        yield from _path_errors(block)
        yield from _header_errors(block)
        yield from _page_errors(block)
    if (
        sum(len(page.status or ()) for block in blocks for page in block.error_page or ())
        > MAX_ENTRIES
    ):
        yield f"error_page blocks are limited to {MAX_ENTRIES} status codes"


def _access_errors(block: Middleware) -> Iterator[str]:
    for name in block.use or ():
        if not NAME.fullmatch(plain_name(name)):
            yield f"middleware name {name[:100]!r} must be up to 100 letters, digits, hyphens or underscores"
    if block.allow == []:
        yield "allow must list at least one address"
    yield from _address_errors(block.allow or ())
    if limit := block.rate_limit:
        if not (1 <= limit.requests <= 10**6 and 0 <= limit.burst <= 10**6):
            yield "rate_limit requests and burst must be between 1 and 1000000"
        if limit.period is not None and not SECOND // 1000 <= limit.period <= 86_400 * SECOND:
            yield "rate_limit period must be between 1ms and 24h"
    if not 0 <= block.max_body_bytes <= 10**12:
        yield "max_body_bytes must be between 0 (no limit) and 1 TB"
    if block.basic_auth:
        yield from _basic_auth_errors(block.basic_auth)
    if block.forward_auth:
        yield from _forward_auth_errors(block.forward_auth)


def _address_errors(entries: Iterable[str]) -> Iterator[str]:
    for entry in entries:
        try:
            # An IPv6 zone can be any text.
            ipaddress.ip_network("" if "%" in entry else entry, strict=False)
        except ValueError:
            yield f"{entry[:60]!r} in allow must be an IP address or a CIDR block"


def user_errors(users: list[str], variable: str = "") -> Iterator[str]:
    """Check `NAME:HASH` entries. Only a valid name is quoted, because anything else may be a password."""
    source = f' in variable "{variable}"' if variable else ""
    for number, user in enumerate(users, 1):
        if not _USER.fullmatch(user):
            name = re.match(rf"({_USER_NAME}):", user, re.ASCII)
            subject = f'"{name[1]}"{source} needs' if name else f"{number}{source} needs a name and"
            yield (
                f"basic_auth user {subject} an htpasswd hash: bcrypt with a cost of up to 10, "
                "MD5 or SHA-1. Create one with `htpasswd -nB NAME`"
                + (", and store the part after the colon" if variable else "")
            )


def _basic_auth_errors(auth: BasicAuth) -> Iterator[str]:
    if (auth.variable or not auth.users) and not re.fullmatch(
        rf"{VARIABLES}[\w~/-]{{1,114}}", auth.variable, re.ASCII
    ):
        yield f'basic_auth needs a variable under {VARIABLES}, such as "{VARIABLES}staff"'
    yield from user_errors(auth.users or [])
    if not re.fullmatch(r"[ !#-\[\]-~]{0,100}", auth.realm):
        yield "basic_auth realm must be up to 100 ASCII characters, without quotes or backslashes"
    yield from _name_errors("user_header", [auth.user_header] if auth.user_header else [])


def _forward_auth_errors(auth: ForwardAuth) -> Iterator[str]:
    if "${" in auth.service or not valid_label(auth.service):
        yield "forward_auth service must be the name of a service in the same namespace"
    if not re.fullmatch(r"(/[!-~]{0,1000})?", auth.path):
        yield "forward_auth path must start with / and have up to 1000 ASCII characters, without spaces"
    for setting in ("request_headers", "response_headers", "response_cookies"):
        yield from _name_errors(f"forward_auth {setting}", getattr(auth, setting) or ())


def _path_errors(block: Middleware) -> Iterator[str]:
    if len(block.strip_prefixes or ()) > MAX_ENTRIES:
        yield f"strip_prefixes is limited to {MAX_ENTRIES} entries"
    for path in (*(block.strip_prefixes or ()), block.add_prefix or "/"):
        if not is_valid_path(path):
            yield f'{path[:100]!r} must be a path prefix such as "/api"'
    for setting, rule in (("redirect", block.redirect), ("rewrite", block.rewrite)):
        if rule and (error := _regex_error(rule)):
            yield f"{setting} {error}"
    if block.rewrite and re.search("[?#]", block.rewrite.replacement):
        yield "rewrite changes only the path, so its replacement cannot contain ? or #"


def _regex_error(rule: Rewrite) -> str:
    if not re.fullmatch(r"[!-~]{1,512}", rule.regex):
        return "regex must be 1 to 512 ASCII characters, without spaces"
    if _REGEX_PIECE.sub("", rule.regex):
        return f"regex {rule.regex!r} is not supported: use characters, classes and alternatives, and groups that are not named or repeated"
    options = re2.Options()
    options.log_errors = False
    try:
        groups = re2.compile(rule.regex, options).groups
    except re2.error:
        return f"regex {rule.regex!r} has a syntax error"
    if groups > MAX_GROUPS:
        return f"regex is limited to {MAX_GROUPS} capturing groups"
    if not re.fullmatch(r"[!-\[\]-~]{0,512}", rule.replacement):
        return "replacement must be up to 512 ASCII characters, without spaces or backslashes"
    used = [int(plain or braced) for plain, braced in GROUP_REFERENCE.findall(rule.replacement)]
    if "$" in GROUP_REFERENCE.sub("", rule.replacement) or not all(
        1 <= number <= groups for number in used
    ):
        return f"replacement can use $ only for the regex's {groups} groups, as in $1"
    return ""


def _header_errors(block: Middleware) -> Iterator[str]:
    for setting in ("request_headers", "response_headers"):
        headers: dict[str, str] = getattr(block, setting) or {}
        yield from _name_errors(setting, list(headers))
        for name, value in headers.items():
            if not value.isprintable():
                yield f"the value of {name[:100]!r} in {setting} has a control character"
        if len(msgspec.json.encode(headers)) > MAX_HEADER_BYTES:
            yield f"{setting} is limited to {MAX_HEADER_BYTES} bytes"
    if any(holder and (holder.max_age or 0) < 0 for holder in (block.hsts, block.cors)):
        yield "max_age cannot be negative"
    if block.cors:
        yield from _cors_errors(block.cors)


def _cors_errors(cors: Cors) -> Iterator[str]:
    for origin in cors.origins or ():
        if not re.fullmatch(
            r"\*|null|[a-z][a-z0-9+.-]{0,30}://[\w.:\[\]-]{1,260}", origin, re.ASCII
        ):
            yield f'cors origin {origin[:100]!r} must be "*" or look like "https://example.org", without a path'
    for setting in ("methods", "headers", "expose_headers"):
        names = [name for name in getattr(cors, setting) or () if name != "*"]
        yield from _name_errors(f"cors {setting}", names, reserved=frozenset())


def _name_errors(
    setting: str, names: Sequence[str], reserved: frozenset[str] = _FRAMING
) -> Iterator[str]:
    if len(names) > MAX_ENTRIES:
        yield f"{setting} is limited to {MAX_ENTRIES} entries"
    for name in names:
        if not _TOKEN.fullmatch(name):
            yield f"{name[:100]!r} in {setting} must be up to 100 letters, digits, dots, hyphens or underscores"
        elif name.lower() in reserved:
            yield f"{setting} cannot include {name}, which the ingress manages"


def _page_errors(block: Middleware) -> Iterator[str]:
    bodies = [page.body for page in block.error_page or ()]
    if block.maintenance:
        bodies.append(block.maintenance.body)
        yield from _address_errors(block.maintenance.allow or ())
    if any(len(body.encode()) > MAX_PAGE_BYTES for body in bodies):
        yield f"a page's body is limited to {MAX_PAGE_BYTES} bytes; link to its images and styles"
    for page in block.error_page or ():
        if not (page.body and page.status and all(400 <= status <= 599 for status in page.status)):
            yield "error_page needs a body, and status codes from 400 to 599"
