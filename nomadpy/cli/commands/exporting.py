"""The `export` command, which converts jobs to a Compose file or Kubernetes manifests."""

import os
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.importing import STRICT, show_report
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.output import say
from nomadpy.cli.files import job_file
from nomadpy.cli.files.variable_flags import VARIABLES, variables
from nomadpy.importers.export.registry import TARGETS, export
from nomadpy.models.user_secrets import placeholders
from nomadpy.runtime.errors import NomadError
from nomadpy.stacks.release_files import with_revealed_values


@command(
    "export [options] <format> <job>...",
    "Convert registered jobs or job files to another orchestrator's format and print the result. "
    f"Supported formats: {', '.join(TARGETS)}.\n\n"
    "Settings that cannot be converted are reported on stderr. Variables are not exported, except for the values that `up` took from .env files and the shell.",
    flags=(STRICT, *VARIABLES),
    operands=(2, None),
    examples=("nomadpy export compose web",),
)
def export_(call: Call) -> int:
    """Convert jobs to Compose or Kubernetes files."""
    try:
        text, report = export(call.operand(), [_job(call, name) for name in call.operands[1:]])
    except NomadError as error:
        raise CliError(f"Error exporting: {error.message}") from error
    show_report(call, report)
    say(text.rstrip("\n"))
    return 0


def _job(call: Call, name: str) -> dict[str, Any]:
    if name == "-" or name.endswith((".hcl", ".nomad")) or os.path.isfile(name):
        return job_file.read(name, variables(call.options)).job
    stub = find_job(call.client, name)
    path = f"/v1/job/{escaped(stub['ID'])}"
    job = call.client.get(path, in_namespace(stub), doing="querying job")
    if placeholders(job):
        raise CliError(
            f'Exporting job "{stub["ID"]}" requires submit-job or read-job-secrets, because this token cannot read its values.'
        )
    return with_revealed_values(call.client, job)
