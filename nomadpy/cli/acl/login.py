"""`login`: exchange an identity of somebody else's for a token of this cluster."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.acl.token import show
from nomadpy.cli.command import JSON, Call, command
from nomadpy.cli.errors import CliError, UsageError
from nomadpy.cli.files.text_input import read_file
from nomadpy.cli.flags import text
from nomadpy.cli.output import say, warn

CALLBACK = "localhost:4649"


@command(
    "login [options]",
    """Log in with an identity provider, and show the token that this gives.

With OIDC your browser is opened at the provider, which sends it back to this command. With JWT the token that the provider has
given you, such as the one of a CI job, is exchanged at once.""",
    flags=(
        text("method", "The auth method; the cluster's default one without it.", "name"),
        text("type", "OIDC or JWT, to be sure that the method is of this type.", "type"),
        text(
            "oidc-callback-addr",
            f"Where this command waits for your browser; {CALLBACK} without it. The auth method must permit it.",
            "host:port",
        ),
        text(
            "login-token",
            "The token of the provider, for JWT; - reads it from standard input.",
            "jwt",
        ),
        JSON,
    ),
    examples=("nomadpy login -method okta",),
)
def login(call: Call) -> int:
    """Log in."""
    method = _method(call)
    said = call.options.text("login-token")
    if method["Type"] == "JWT":
        if not said:
            raise UsageError(
                f"The auth method {method['Name']} is of type JWT and needs -login-token"
            )
        jwt = read_file(said) if said == "-" else said
        body = {"AuthMethodName": method["Name"], "LoginToken": jwt.strip()}
        token = call.client.put("/v1/acl/login", body, doing="logging in")
    elif said:
        raise UsageError(
            f"The auth method {method['Name']} is of type OIDC: -login-token is for JWT"
        )
    else:
        token = _by_browser(call, method["Name"])
    if call.formatted(token):
        return 0
    say(f"Successfully logged in via {method['Type']} and {method['Name']}\n")
    show(token, secret=True)
    say(f"\nTo use the token in this shell:\n\n    export NOMAD_TOKEN={token['SecretID']}")
    return 0


def _method(call: Call) -> dict[str, Any]:
    """The row of the auth method that is meant. Raises CliError."""
    name, kind = call.options.text("method"), call.options.text("type").upper()
    rows: list[dict[str, Any]] = call.client.get(
        "/v1/acl/auth-methods", doing="listing ACL auth methods"
    )
    found = [row for row in rows if (row["Name"] == name if name else row["Default"])]
    if not found:
        names = ", ".join(row["Name"] for row in rows)
        there = f"There are: {names}" if names else "The cluster has none"
        what = f"There is no auth method {name}" if name else "No auth method is the default one"
        raise CliError(
            f"{what}. {there}." + ("" if name or not names else " Choose one with -method.")
        )
    if kind and kind != found[0]["Type"]:
        raise CliError(
            f"The auth method {found[0]['Name']} is of type {found[0]['Type']}, not {kind}"
        )
    return found[0]


def _by_browser(call: Call, method: str) -> dict[str, Any]:
    from nomadpy.cli.acl.login_callback import Callback, open_browser

    with Callback(call.options.text("oidc-callback-addr") or CALLBACK) as callback:
        begun = {
            "AuthMethodName": method,
            "RedirectURI": callback.redirect_uri,
            "ClientNonce": callback.nonce,
        }
        url = call.client.put("/v1/acl/oidc/auth-url", begun, doing="logging in")["AuthURL"]
        opened = open_browser(url)
        # Not to standard output: that is for the token alone.
        warn(
            f"{'Your browser should open. If it does not, visit' if opened else 'Visit'} this address to log in:\n\n{url}\n"
        )
        answer = callback.wait(url)
        token: dict[str, Any] = call.client.put(
            "/v1/acl/oidc/complete-auth", {**begun, **answer}, doing="logging in"
        )
        return token
