"""Translate the flags that host operations share, and connect an operation to the terminal."""

import getpass
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.cluster.address_flags import advertised_host, public_address
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.output import agreed, say
from nomadpy.cli.core.ssh_options import ssh_arguments
from nomadpy.cli.progress.display import erase, is_live, wrapped
from nomadpy.cli.progress.installation import InstallationProgress
from nomadpy.hcl.durations import duration_or_none
from nomadpy.provisioning.progress import Progress, Report
from nomadpy.provisioning.remote.hosts import SshAccess
from nomadpy.provisioning.remote.settings import HostSettings


class Terminal(Progress):
    """Prints an operation's progress, and prompts for its questions."""

    def __init__(self, options: Options) -> None:
        self._installation = InstallationProgress(options)
        super().__init__(self._installation.show_event)
        self._is_confirmed = options.on("yes")
        self.is_live = self._installation.is_live

    def showing(self, step: str) -> AbstractContextManager[None]:
        """Show that the command is at work for as long as a block takes."""
        return self._installation.showing(step)

    def stage(self, host: str, text: str, report: Report, *, is_done: bool = False) -> None:
        """See Progress."""
        self._installation.show_host(host, text, report, is_done=is_done)

    def prompting(self) -> AbstractContextManager[None]:
        """See Progress."""
        return self._installation.display.paused()

    def step(self, host: str, result: str, report: Report) -> AbstractContextManager[Report]:
        """See Progress."""
        return self._installation.step(host, result, report)

    def approves(self, question: str) -> bool:
        """See Progress."""
        self._installation.print_remarks()
        with self.prompting():
            return self._is_confirmed or agreed(question)

    def accepts(self, offer: str) -> bool:
        """See Progress. Scripts pass -yes for other reasons, so it declines."""
        with self.prompting():
            is_interactive = sys.stdin.isatty() and sys.stdout.isatty()
            return is_interactive and not self._is_confirmed and agreed(offer)

    def accepts_changes(self, changes: Sequence[str], offer: str, answer: bool | None) -> bool:
        """See Progress. On a live display, only changes that were declined stay on the screen."""
        if not self.is_live or answer is False:
            return super().accepts_changes(changes, offer, answer)
        if answer:
            return True
        with self.prompting():
            text = wrapped("\n".join(changes))
            say(text)
            if is_accepted := self.accepts(offer):
                erase(f"{text}\n{offer} [y/N] yes")
        return is_accepted

    def sudo_password(self, destination: str) -> str:
        """See Progress."""
        if sys.stdin.isatty():
            return getpass.getpass(f"sudo password for {destination}: ")
        return super().sudo_password(destination)


def host_options(options: Options) -> dict[str, Any]:
    """Return the fields of `HostOptions`. Raises UsageError."""
    return {
        "ssh": SshAccess(options.text("ssh-user") or "root", ssh_arguments(options)),
        "takes_lock": not (options.on("dry-run") or options.on("ignore-lock")),
    }


def check_options(options: Options) -> dict[str, Any]:
    """Return the fields of `CheckOptions`, except for the settings."""
    opens = False if options.on("dry-run") else options.on("open-firewall") or None
    return host_options(options) | {
        "ignores_checks": options.on("ignore-checks"),
        "opens_firewall": opens,
        "plans_firewall": options.on("dry-run") and options.on("open-firewall"),
    }


def setup_options(options: Options) -> dict[str, Any]:
    """Return the fields of `SetupOptions`, except for the settings."""
    installs = options.given.get("install-packages", True)
    return check_options(options) | {
        "wheels": options.text("wheels"),
        "installs_packages": installs,
    }


def host_settings(options: Options) -> HostSettings:
    """Return a host's settings without its region, which only the first host chooses. Raises UsageError."""
    given = {name.replace("-", "_"): value for name, value in options.given.items()}
    settings = HostSettings(**{name: given[name] for name in given.keys() & HostSettings._fields})
    return settings._replace(
        advertise=advertised_host(settings.advertise),
        public_address=public_address(settings.public_address),
        region="",
    )


def timeout_of(call: Call, default: str) -> float:
    """Return -timeout in seconds. Raises UsageError."""
    timeout_s = (duration_or_none(call.options.text("timeout") or default) or 0) / 1e9
    if not 0 < timeout_s <= 86400:
        raise UsageError("-timeout must be a duration such as 90s or 10m (at most 24h)")
    return timeout_s


def confirm(
    call: Call,
    plan: Sequence[str],
    *,
    required: bool = False,
    if_canceled: str = "Nothing was changed",
) -> bool:
    """Print a plan, and return False for a dry run. Without a terminal, only a `required` confirmation needs -yes."""
    text = "\n".join(["Plan:", *(f"  {line}" for line in plan)])
    say(wrapped(text) if is_live(call.options) else f"{text}\n")
    if call.options.on("dry-run"):
        return False
    must_prompt = not call.options.on("yes") and (required or sys.stdin.isatty())
    if must_prompt and not agreed("Continue?"):
        raise CliError(f"Canceled. {if_canceled}. To skip this prompt, pass -yes.")
    return True
