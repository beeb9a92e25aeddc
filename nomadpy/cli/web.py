"""The flag -ui of commands that show something: open its page of the web interface as well."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.client import escaped
from nomadpy.cli.command import Call
from nomadpy.cli.flags import Flag
from nomadpy.cli.output import warn

UI = Flag("ui", "Also open its page of the web interface in a browser.")


def open_page(call: Call, page: str) -> None:
    """Open a page below /ui/ when -ui was given. What the command itself does goes on whether that works or not."""
    if not call.options.on("ui"):
        return
    address = call.client.settings.address.rstrip("/")
    if not address.startswith(("http://", "https://")):
        warn(f"A browser cannot reach {address}: give the agent's http address with -address")
        return
    from nomadpy.cli.acl.login_callback import open_browser

    url = f"{address}/ui/{page}"
    warn(f'Opening URL "{url}"' if open_browser(url) else f"See it in a browser: {url}")


def job_page(job: dict[str, Any]) -> str:
    """The page of a job or its stub."""
    return f"jobs/{escaped(job['ID'])}@{escaped(job.get('Namespace') or 'default')}"
