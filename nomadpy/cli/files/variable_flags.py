"""The flags that set variables, for all commands that read a job file."""

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.flags import Flag, Options, many
from nomadpy.local.hcl_job import Variables

VARIABLES = (
    many("var", "Set a variable in an HCL job file. Can be repeated.", "name=value"),
    many("var-file", "Load HCL job variables from a file. Can be repeated.", "path"),
    Flag(
        "hcl2-strict",
        "Reject values for variables that the job file does not declare. Defaults to true.",
    ),
)


def variables(options: Options) -> Variables:
    """Parse the VARIABLES flags. Raises CliError."""
    flags: dict[str, str] = {}
    for argument in options.many("var"):
        name, equals, value = argument.partition("=")
        if not equals:
            raise CliError(
                f'Error getting job struct: -var "{argument}" must be name=value, such as -var count=3'
            )
        flags[name.strip()] = value
    strict = bool(options.given.get("hcl2-strict", True))
    return Variables(flags, tuple(options.many("var-file")), strict)


def as_given(options: Options) -> list[str]:
    """Return the flags for HCL variables as given, for use in a suggested command."""
    flags = [f"-{name}={value}" for name in ("var-file", "var") for value in options.many(name)]
    return flags if options.given.get("hcl2-strict", True) else [*flags, "-hcl2-strict=false"]
