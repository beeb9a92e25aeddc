"""The `setup vault -check` command."""

from __future__ import annotations

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.output import say, section, table


@command(
    "setup vault -check [options]",
    "List jobs that use Vault but have no workload identity for it.",
    flags=(
        Flag("check", "Check jobs without making changes. This is the only supported mode."),
        JSON,
        VERBOSE,
    ),
)
def vault(call: Call) -> int:
    """List jobs that have no Vault workload identity."""
    if not call.options.on("check"):
        raise CliError(
            "nomadpy does not configure Vault.\n"
            "To find jobs that have no Vault workload identity, run: nomadpy setup vault -check"
        )
    found = call.client.get(
        "/v1/operator/upgrade-check/vault-workload-identity", doing="checking the jobs"
    )
    if call.formatted(found):
        return 0
    jobs = found["JobsWithoutVaultIdentity"]
    if not jobs:
        say("No jobs are missing a Vault workload identity")
        return 0
    section(
        "Jobs Without Workload Identity for Vault",
        table(
            "ID|Namespace|Type|Status",
            [[j["ID"], j["Namespace"], j["Type"], j["Status"]] for j in jobs],
        ),
    )
    return 0
