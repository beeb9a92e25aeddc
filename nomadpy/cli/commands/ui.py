"""The `ui` command, which opens the web UI, optionally at a job, allocation, or node."""

from urllib.parse import urlencode

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.open_ui import tunnel_instructions
from nomadpy.cli.core.output import say

_PAGES = {"allocs": "allocations", "nodes": "clients"}


@command(
    "ui [options] [<identifier>]",
    "Open the web UI in your browser. Pass an identifier to go directly to a job, allocation, or node.",
    flags=(
        Flag("authenticate", "Sign in with your token through a one-time link."),
        Flag("show-url", "Print the URL instead of opening it."),
    ),
    operands=(0, 1),
    examples=("nomadpy ui", "nomadpy ui web"),
)
def ui(call: Call) -> int:
    """Open the web UI."""
    settings = call.client.locate()
    address = settings.address.rstrip("/")
    if not address.startswith(("http://", "https://")):
        raise CliError(
            f"A browser cannot open {address}. Specify the agent's HTTP address with -address."
        )
    url = f"{address}/ui/" + (_page(call.client, call.operand()) if call.operands else "")
    secret = ""
    if call.options.on("authenticate"):
        ticket = call.client.put("/v1/acl/token/onetime", doing="getting a one-time token")
        secret = "?" + urlencode({"ott": ticket["OneTimeToken"]["OneTimeSecretID"]})
    if settings.ssh:
        say(tunnel_instructions(settings, url + secret))
        return 0
    if call.options.on("show-url"):
        say(f"URL for web UI: {url}{secret}")
        return 0
    from nomadpy.cli.commands.acl.login_callback import open_browser

    if not open_browser(url + secret):
        say(f"No browser is available on this machine. Open this URL manually:\n\n{url}{secret}")
        return 0
    say(f'Opening URL "{url}"' + (" with one-time token" if secret else ""))
    return 0


def _page(client: Client, name: str) -> str:
    """Return the path under /ui/ for an ID or name. Raises CliError unless exactly one object matches."""
    jobs = client.get(
        "/v1/jobs",
        {"prefix": name, "namespace": client.settings.namespace or "*"},
        doing="querying jobs",
    )
    exact = [job for job in jobs if job["ID"] == name]
    pages = [f"jobs/{escaped(job['ID'])}@{job['Namespace']}" for job in exact or jobs]
    if not exact and len(name) >= 2 and not set(name.lower()) - set("0123456789abcdef-"):
        search = {"Prefix": name.lower(), "Context": "all"}
        matches = client.put("/v1/search", search, {"namespace": "*"}, doing="searching")["Matches"]
        pages += [
            f"{page}/{object_id}"
            for kind, page in _PAGES.items()
            for object_id in (matches or {}).get(kind) or []
        ]
    if not pages:
        raise CliError(f'No job, allocation, or node matches the prefix or ID "{name}"')
    if len(pages) > 1:
        raise CliError(
            f'"{name}" matches multiple objects. Use a longer prefix.\n\n' + "\n".join(pages[:20])
        )
    return pages[0]
