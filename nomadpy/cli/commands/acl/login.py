"""The `login` command, which exchanges an external identity for an ACL token."""

from typing import Any

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.acl.token import show
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.output import say, warn
from nomadpy.local.text_input import read_file

CALLBACK = "localhost:4649"


@command(
    "login [options]",
    "Log in with an identity provider and print the resulting ACL token.\n\n"
    "With OIDC, the command opens the provider's login page in your browser and waits for the redirect. "
    "With JWT, it exchanges a token you already have, such as a CI job's token.",
    flags=(
        text("method", "The auth method to use. Defaults to the cluster's default method.", "name"),
        text("type", "Require the auth method to be of this type: OIDC or JWT.", "type"),
        text(
            "oidc-callback-addr",
            "The address to listen on for the OIDC redirect. The auth method must allow it. "
            f"Defaults to {CALLBACK}.",
            "host:port",
        ),
        text(
            "login-token",
            "The provider's token, for JWT logins. Use - to read it from stdin.",
            "jwt",
        ),
        JSON,
    ),
    examples=("nomadpy login -method okta",),
)
def login(call: Call) -> int:
    """Log in with an identity provider."""
    method = _method(call)
    jwt_argument = call.options.text("login-token")
    if method["Type"] == "JWT":
        if not jwt_argument:
            raise UsageError(
                f"Auth method {method['Name']} is a JWT method and requires -login-token"
            )
        jwt = read_file(jwt_argument) if jwt_argument == "-" else jwt_argument
        body = {"AuthMethodName": method["Name"], "LoginToken": jwt.strip()}
        token = call.client.put("/v1/acl/login", body, doing="logging in")
    elif jwt_argument:
        raise UsageError(
            f"Auth method {method['Name']} is an OIDC method. Use -login-token only with JWT methods."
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
    """Return the selected auth method, or raise CliError."""
    name, kind = call.options.text("method"), call.options.text("type").upper()
    rows: list[dict[str, Any]] = call.client.get(
        "/v1/acl/auth-methods", doing="listing ACL auth methods"
    )
    matches = [row for row in rows if (row["Name"] == name if name else row["Default"])]
    if not matches:
        names = ", ".join(row["Name"] for row in rows)
        available = f"Available methods: {names}" if names else "The cluster has no auth methods"
        problem = f"Auth method {name} not found" if name else "No default auth method is set"
        raise CliError(
            f"{problem}. {available}." + ("" if name or not names else " Choose one with -method.")
        )
    if kind and kind != matches[0]["Type"]:
        raise CliError(
            f"Auth method {matches[0]['Name']} has type {matches[0]['Type']}, not {kind}"
        )
    return matches[0]


def _by_browser(call: Call, method: str) -> dict[str, Any]:
    from nomadpy.cli.commands.acl.login_callback import Callback, open_browser

    with Callback(call.options.text("oidc-callback-addr") or CALLBACK) as callback:
        auth_request = {
            "AuthMethodName": method,
            "RedirectURI": callback.redirect_uri,
            "ClientNonce": callback.nonce,
        }
        url = call.client.put("/v1/acl/oidc/auth-url", auth_request, doing="logging in")["AuthURL"]
        opened = open_browser(url)
        # Print to stderr so that stdout contains only the token.
        warn(
            f"{'Your browser should open. If it does not, visit' if opened else 'Visit'} this URL to log "
            "in:\n\n"
            f"{url}\n"
        )
        response = callback.wait(url)
        token: dict[str, Any] = call.client.put(
            "/v1/acl/oidc/complete-auth", {**auth_request, **response}, doing="logging in"
        )
        return token
