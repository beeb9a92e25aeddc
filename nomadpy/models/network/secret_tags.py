"""Recognize the service tags that configure Traefik with a secret, such as a login or an API key. Pure.

Any other tag stays public, because service discovery selects instances by their tags.
"""

import re
from collections.abc import Iterable

REDACTED = "<redacted>"
SECRET_TAGS_FORMAT = 16
"""Service discovery redacts tags from this log format on. Older servers have no capability that a Traefik could be granted."""

_SETTING = re.compile(
    r"\s*+(?P<prefix>[\w.-]{1,100}?)\.(?P<key>(?:http|tcp|frontend)\.[^=]*+)=\s*+(?P<value>.+)",
    re.IGNORECASE | re.DOTALL,
)
"""Traefik's prefix is configurable. Version 1 has frontends instead of routers and middleware."""
_SECRETS = re.compile(
    r"""
    frontend\.(auth\.(basic|digest)(\.users)?|auth\.forward\.tls\.key|headers\.custom\w+headers)=
    | \w+\.middlewares\.[^.=]+\.(
        (basicauth|digestauth)\.users(\[\d+\])?=
        | headers\.custom\w+headers\.(?!x-forwarded-(proto|scheme|ssl|host|port|prefix)=)
        | plugin\.
        | [^=]*\.(password|key)=
        | forwardauth\.address=([^@]*@|[^?]*\?(?!(rd|authelia_url)=[^&]*$))
    )
    | http\.services\.[^.=]+\.loadbalancer\.healthcheck\.(headers\.|path=[^?]*\?)
    | http\.routers\.[^.=]+\.rule=.*
      \b(headers?|query)(regexp)?\s*\((?!\s*[`"](upgrade|connection|content-type)[`"])
    """,
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
"""Matches KEY=VALUE. The exceptions are common and never secret, and hiding one would disable a route."""
_UNUSABLE = "http.token-needs-read-job-secrets=true"
"""Traefik skips a service that has an unknown setting, and logs the setting's name."""


def secret_in(tag: str) -> str:
    """Return the end of a tag that is secret, or ""."""
    match = _SETTING.fullmatch(tag) if "=" in tag else None
    if match and _SECRETS.match(f"{match['key'].rstrip()}={match['value']}"):
        return match["value"]
    return ""


def is_redacted(tag: str) -> bool:
    """Return whether a Traefik tag has the placeholder as its value."""
    match = _SETTING.fullmatch(tag) if tag.endswith(REDACTED) else None
    return match is not None and match["value"] == REDACTED


def published_tags(tags: Iterable[str]) -> list[str]:
    """Return a registration's tags without their secrets.

    If there were any, one more tag makes Traefik skip the service. Otherwise it could accept the placeholder as a password.
    """
    shown = []
    prefixes: dict[str, None] = {}
    for tag in tags:
        if "=" in tag and (secret := secret_in(tag)) and (match := _SETTING.fullmatch(tag)):
            shown.append(tag.removesuffix(secret) + REDACTED)
            prefixes[match["prefix"]] = None
        else:
            shown.append(tag)
    return shown + [f"{prefix}.{_UNUSABLE}" for prefix in prefixes]
