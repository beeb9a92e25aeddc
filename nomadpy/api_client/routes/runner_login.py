"""Let a CI runner log in with the identity token that its CI system signs. Functions raise CliError."""

import http.client
import json
import re
from collections.abc import Mapping
from urllib.parse import urlsplit
lazy import urllib.request

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError

AUDIENCE = "nomadpy"
ID_TOKEN_VARIABLE = "NOMADPY_ID_TOKEN"  # noqa: S105
ISSUERS = {"github": "https://token.actions.githubusercontent.com", "gitlab": "https://gitlab.com"}
_SUBJECT = re.compile(r"[^*\s\"\\][^*\"\\]{0,500}?(?P<wildcard>:\*)?")
_TIMEOUT_S = 30
_MAX_RESPONSE_BYTES = 64 << 10


def issuer_url(issuer: str) -> str:
    """Return the URL of an issuer that is given by its URL or as one of ISSUERS. Raises UsageError."""
    url = ISSUERS.get(issuer, issuer)
    try:
        parts = urlsplit(url)
    except ValueError:
        parts = urlsplit("")
    is_local = parts.scheme == "http" and parts.hostname in ("localhost", "127.0.0.1", "::1")
    if not (is_local or (parts.scheme == "https" and parts.hostname)):
        raise UsageError("-issuer must be github, gitlab, or the https:// URL of an OIDC issuer")
    return url


def subject_selector(subject: str) -> str:
    """Return the selector for a subject, which can end in `:*` after it has named a repository. Raises UsageError."""
    match = _SUBJECT.fullmatch(subject)
    # Every customer of a CI service has tokens from the same issuer.
    if not (match and subject.isprintable() and ("/" in subject or not match["wildcard"])):
        raise UsageError(
            "-subject must be the sub claim of the runner's token, such as repo:OWNER/REPO:environment:production. "
            "It can end in :* after the repository"
        )
    if not match["wildcard"]:
        return f'value.subject == "{subject}"'
    literal = re.sub(r"[^\w/:-]", lambda char: f"\\{char[0]}", subject.removesuffix("*"))
    return f"value.subject matches {json.dumps(f'^{literal}')}"


def trust_runner(
    client: Client, method: str, policy: str, issuer: str, selector: str, ttl: str
) -> None:
    """Create or replace an auth method that gives one policy to the runners that match a selector."""
    config = {
        "OIDCDiscoveryURL": issuer,
        "BoundIssuer": [issuer],
        "BoundAudiences": [AUDIENCE],
        "ClaimMappings": {"sub": "subject"},
    }
    body = {
        "Name": method,
        "Type": "JWT",
        "TokenLocality": "local",
        "TokenNameFormat": "${value.subject}",
        "MaxTokenTTL": ttl,
        "Config": config,
    }
    client.put("/v1/acl/auth-method", body, doing="creating the auth method")
    earlier = client.get("/v1/acl/binding-rules", doing="listing binding rules") or []
    rule = {"AuthMethod": method, "Selector": selector, "BindType": "policy", "BindName": policy}
    client.put("/v1/acl/binding-rule", rule, doing="creating the binding rule")
    for row in earlier:
        if row["AuthMethod"] == method:
            client.delete(
                f"/v1/acl/binding-rule/{row['ID']}", doing="deleting the previous binding rule"
            )


def log_in_runner(client: Client, method: str, environment: Mapping[str, str]) -> str:
    """Exchange the runner's identity token for an ACL token, and return its secret."""
    body = {"AuthMethodName": method, "LoginToken": _identity_token(environment)}
    try:
        return str(client.put("/v1/acl/login", body, doing="logging in")["SecretID"])
    except CliError as error:
        if error.unreachable:
            raise
        raise CliError(
            f"{error}\nCheck that the token has the audience {AUDIENCE}, and the -subject that the context was shared with."
        ) from error


def _identity_token(environment: Mapping[str, str]) -> str:
    if token := environment.get(ID_TOKEN_VARIABLE, "").strip():
        return token
    url = environment.get("ACTIONS_ID_TOKEN_REQUEST_URL", "")
    bearer = environment.get("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "")
    if not (url.startswith(("https://", "http://")) and bearer):
        raise CliError(
            "This context needs the runner's identity token. On GitHub, give the job the permission `id-token: write`. "
            f"Elsewhere, set {ID_TOKEN_VARIABLE} to a token with the audience {AUDIENCE}."
        )
    try:
        request = urllib.request.Request(f"{url}{'&' if '?' in url else '?'}audience={AUDIENCE}")  # noqa: S310
        request.add_unredirected_header("Authorization", f"Bearer {bearer.strip()}")
        with urllib.request.urlopen(request, timeout=_TIMEOUT_S) as response:  # noqa: S310
            return str(json.loads(response.read(_MAX_RESPONSE_BYTES))["value"])
    except (OSError, http.client.HTTPException) as error:
        raise CliError(f"Cannot get the runner's identity token from GitHub: {error}") from error
    except ValueError, KeyError, TypeError, RecursionError:
        # The cause could quote the runner's credential.
        raise CliError(
            "Cannot get the runner's identity token: GitHub's response has none."
        ) from None
