"""The -ui flag, which also opens the matching page in the web UI."""

import shlex
from typing import Any
from urllib.parse import urlsplit

from nomadpy.api_client.client import Settings, escaped
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.output import warn

UI = Flag("ui", "Also open the matching page in the web UI.")


def open_page(call: Call, page: str) -> None:
    """Open a page under /ui/ if -ui is set. A failure does not stop the command."""
    if not call.options.on("ui"):
        return
    settings = call.client.locate()
    address = settings.address.rstrip("/")
    if not address.startswith(("http://", "https://")):
        warn(f"A browser cannot open {address}. Specify the agent's HTTP address with -address.")
        return
    if settings.ssh:
        warn(tunnel_instructions(settings, f"{address}/ui/{page}"))
        return
    from nomadpy.cli.commands.acl.login_callback import open_browser

    url = f"{address}/ui/{page}"
    warn(f'Opening URL "{url}"' if open_browser(url) else f"View it in a browser: {url}")


def tunnel_instructions(settings: Settings, url: str) -> str:
    """Explain how to open a URL that only the context's SSH host can reach."""
    parts, local = urlsplit(url), "127.0.0.1:14646"
    default_port = "" if parts.port else ":443" if parts.scheme == "https" else ":80"
    forward = f"{local}:{parts.netloc}{default_port}"
    command = shlex.join(["ssh", *settings.ssh_options, "-N", "-L", forward, settings.ssh])
    return (
        f"This context connects over SSH. Keep this command running:\n\n    {command}\n\n"
        f"Then open {parts._replace(netloc=local).geturl()}"
    )


def job_page(job: dict[str, Any]) -> str:
    """Return the page path for a job or job stub."""
    return f"jobs/{escaped(job['ID'])}@{escaped(job.get('Namespace') or 'default')}"
