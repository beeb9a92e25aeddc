"""Command definitions and the context that commands run in."""

import sys
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.flags import Flag, Options, UnknownFlagError, help_lines, parse, text, wrapped
from nomadpy.cli.core.output import agreed, say, say_json, show_event

if TYPE_CHECKING:
    from nomadpy.api_client.client import Client

GENERAL = (
    text(
        "address",
        "The agent's address. Overrides NOMAD_ADDR. Defaults to http://127.0.0.1:4646.",
        "addr",
    ),
    text(
        "context",
        "The saved context to use instead of the default one and the NOMAD_* variables.",
        "name",
    ),
    text("region", "The target region. Overrides NOMAD_REGION.", "region"),
    text(
        "namespace",
        "The target namespace. List commands accept * for all namespaces. Overrides NOMAD_NAMESPACE.",
        "namespace",
    ),
    text("token", "The ACL token to authenticate with. Overrides NOMAD_TOKEN.", "token"),
    text(
        "ca-cert",
        "The CA certificate file used to verify the agent. Overrides NOMAD_CACERT.",
        "path",
    ),
    text(
        "ca-path",
        "A directory of CA certificates used to verify the agent. Overrides NOMAD_CAPATH.",
        "path",
    ),
    text(
        "client-cert",
        "The client certificate file for mutual TLS. Overrides NOMAD_CLIENT_CERT.",
        "path",
    ),
    text(
        "client-key",
        "The private key file for the client certificate. Overrides NOMAD_CLIENT_KEY.",
        "path",
    ),
    text(
        "tls-server-name",
        "The server name to expect in the agent's certificate. Overrides NOMAD_TLS_SERVER_NAME.",
        "name",
    ),
    Flag(
        "tls-skip-verify",
        "Skip verification of the agent's certificate. Overrides NOMAD_SKIP_VERIFY.",
    ),
    Flag("no-color", "Disable colored output. You can also set NO_COLOR or NOMAD_CLI_NO_COLOR."),
    Flag(
        "force-color",
        "Use colored output even when not writing to a terminal. You can also set NOMAD_CLI_FORCE_COLOR.",
    ),
)

JSON = Flag("json", "Print the output as JSON.")
TEMPLATE = text("t", "Format the output with a Go template.", "template")
CONFIRMED = Flag("yes", "Do not prompt for confirmation on a terminal.")
VERBOSE = Flag("verbose", "Show full IDs and additional details.")
DETACH = Flag("detach", "Print the evaluation ID and exit instead of monitoring progress.")


class Call:
    """A single command invocation: its flags, operands, and API client."""

    def __init__(self, options: Options, operands: list[str]) -> None:
        self.options = options
        self.operands = operands

    @cached_property
    def client(self) -> Client:
        """The HTTP client, created on first use."""
        from nomadpy.api_client.client import Client
        from nomadpy.api_client.settings import resolve_settings

        return Client(resolve_settings(self.options.given), listener=show_event)

    def with_flags(self, given: dict[str, Any]) -> Call:
        """Return the same invocation with other flags, and so with a client of its own."""
        return Call(Options(given), self.operands)

    def confirm_on_terminal(self, question: str) -> None:
        """Raise CliError if a person declines. A script without a terminal is not asked."""
        is_interactive = sys.stdin.isatty() and sys.stdout.isatty()
        if is_interactive and not (self.options.on("yes") or agreed(question)):
            raise CliError("Canceled. Nothing was changed. To skip this prompt, pass -yes.")

    def through(self, client: Client) -> Call:
        """Return this invocation with another client, such as one for another namespace."""
        call = Call(self.options, self.operands)
        call.client = client
        return call

    def operand(self, place: int = 0) -> str:
        """Return the operand at an index, or "" if there is none."""
        return self.operands[place] if place < len(self.operands) else ""

    @property
    def general_flags(self) -> list[str]:
        """The flags that make another command use the same cluster."""
        given = self.options.given
        return [f"-{flag.name}={given[flag.name]}" for flag in GENERAL if flag.name in given]

    @property
    def wants_data(self) -> bool:
        """Whether -json or -t was given."""
        return self.options.on("json") or "t" in self.options.given

    def formatted(self, value: Any) -> bool:
        """Print a value as -json or -t requests. Return False without printing if neither flag is set."""
        if "t" in self.options.given:
            if self.options.on("json"):
                raise UsageError("-json and -t are mutually exclusive")
            say(by_template(self.options.text("t"), value, "-t"))
        elif self.options.on("json"):
            say_json(value)
        return self.wants_data

    @property
    def id_length(self) -> int:
        """The number of ID characters to display."""
        return 36 if self.options.on("verbose") else 8


def by_template(template: str, value: Any, flag: str) -> str:
    """Render a value with a Go template. `flag` is the flag to cite in errors."""
    from nomadpy.jobspec.template import engine

    try:
        return str(engine.render(template, value))
    except engine.TemplateError as problem:
        raise CliError(f"{flag}: {problem}") from problem


class Command(NamedTuple):
    """A command definition.

    `operands` is the minimum and maximum argument count (None for no maximum). `examples` are complete command lines.
    """

    usage: str
    help: str
    flags: tuple[Flag, ...]
    operands: tuple[int, int | None]
    function: Callable[[Call], int]
    general: bool = True
    flags_end_after: int | None = None
    error_status: int = 1
    examples: tuple[str, ...] = ()

    def parse(self, line: list[str]) -> Call:
        """Parse the line without checking its operands. Raises UsageError."""
        return Call(*parse(self.all_flags, line, flags_end_after=self.flags_end_after))

    def run(self, line: list[str]) -> int:
        """Parse the line and run. Raises CliError with the command's own error status."""
        if any(word in ("-h", "-help", "--help") for word in self._own_arguments(line)):
            say(self.help_text())
            return 0
        try:
            call = self.parse(line)
            options, operands = call.options, call.operands
            minimum, maximum = self.operands
            if len(operands) < minimum or (maximum is not None and len(operands) > maximum):
                raise UsageError(f"This command takes {_count(minimum, maximum)}: {self.usage}")
            return self.function(call)
        except UnknownFlagError as error:
            from nomadpy.cli.core.unsupported import flag_reason

            if reason := flag_reason(self.name, error.flag):
                text_ = f"`nomadpy {self.name}` does not support -{error.flag}. {reason}"
                raise CliError(text_, status=self.error_status) from error
            raise CliError(f"{error}\n{self._hint}", status=self.error_status) from error
        except UsageError as error:
            raise CliError(f"{error}\n{self._hint}", status=self.error_status) from error
        except CliError as error:
            if error.status == 1:
                error.status = self.error_status
            if self.general and "nomadpy " in str(error):
                from nomadpy.cli.core.hints import target_reminder

                error.args = (f"{error}{target_reminder(str(error), options)}",)
            raise

    @property
    def _hint(self) -> str:
        return f"For additional help try 'nomadpy {self.name} -help'"

    @property
    def name(self) -> str:
        """The command's name, such as `job run`."""
        return " ".join(w for w in self.usage.split() if not w.startswith(("[", "<", "-")))

    @property
    def all_flags(self) -> tuple[Flag, ...]:
        """The command's flags, plus the general flags if it talks to an agent."""
        own = (*self.flags, TEMPLATE) if JSON in self.flags else self.flags
        return (*own, *GENERAL) if self.general else own

    def help_text(self) -> str:
        """Return the text that -help prints."""
        lines = [f"Usage: nomadpy {self.usage}", "", *_indented(self.help), ""]
        if self.examples:
            lines += ["Examples:", "", *(f"  {example}" for example in self.examples), ""]
        if self.flags:
            visible = (*self.flags, TEMPLATE) if JSON in self.flags else self.flags
            lines += ["Options:", "", *help_lines(visible)]
        if self.general:
            lines += ["General Options:", "", *help_lines(GENERAL)]
        return "\n".join(lines).rstrip()

    def _own_arguments(self, line: list[str]) -> list[str]:
        """Return this command's own arguments, excluding anything after `--` or belonging to a nested command."""
        own = line[: line.index("--")] if "--" in line else line
        if self.flags_end_after is None:
            return own
        try:
            _, operands = parse(
                (*self.all_flags, Flag("h", ""), Flag("help", "")),
                own,
                flags_end_after=self.flags_end_after,
            )
        except UsageError:
            return own
        return own[: len(own) - max(len(operands) - self.flags_end_after, 0)]


def command(
    usage: str,
    help_: str,
    *,
    flags: tuple[Flag, ...] = (),
    operands: tuple[int, int | None] = (0, 0),
    **more: Any,
) -> Callable[[Callable[[Call], int]], Command]:
    """Return a decorator that turns a function into a command."""

    def decorate(function: Callable[[Call], int]) -> Command:
        return Command(usage, help_, flags, operands, function, **more)

    return decorate


def _indented(text_: str) -> list[str]:
    """Indent and wrap each paragraph. A paragraph that is already indented keeps its line breaks."""
    lines: list[str] = []
    for paragraph in text_.strip().split("\n\n"):
        if paragraph.startswith(" "):
            lines += [*(f"  {line}" for line in paragraph.splitlines()), ""]
        else:
            lines += [*wrapped(paragraph, indent=2), ""]
    return lines[:-1]


def _count(minimum: int, maximum: int | None) -> str:
    words = {0: "no arguments", 1: "one argument", 2: "two arguments"}
    if maximum is None:
        return (
            f"at least {words.get(minimum, str(minimum))}" if minimum else "any number of arguments"
        )
    if minimum == maximum:
        return words.get(minimum, f"{minimum} arguments")
    if (minimum, maximum) == (0, 1):
        return "either no arguments or one"
    return f"{minimum} to {maximum} arguments"
