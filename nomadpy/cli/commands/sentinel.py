"""The `sentinel` commands, which manage job admission policies."""

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import pairs, say, section, table, warn
from nomadpy.local.text_input import read_file

_COLUMNS = {
    "Name": "Name",
    "Scope": "Scope",
    "Enforcement Level": "EnforcementLevel",
    "Description": "Description",
}


@command(
    "sentinel apply [options] <name> <path>",
    "Create or replace a job admission policy from a file that contains a CEL expression. "
    "Use - to read from stdin.",
    flags=(
        text(
            "description",
            "A description of the policy, shown to users whose jobs violate it.",
            "text",
        ),
        text(
            "level",
            "The enforcement level: advisory (the default), soft-mandatory, or hard-mandatory.",
            "level",
        ),
        text("scope", "The policy scope. Only submit-job, the default, is supported.", "scope"),
    ),
    operands=(2, 2),
)
def apply(call: Call) -> int:
    """Create or update a job admission policy."""
    name, path = call.operands
    level = call.options.text("level", "advisory")
    policy = {
        "Name": name,
        "Description": call.options.text("description"),
        "Scope": call.options.text("scope", "submit-job"),
        "EnforcementLevel": level,
        "Policy": read_file(path),
    }
    former_level = level if "level" in call.options.given else _current_level(call)
    call.client.put(_path(call), policy, doing="writing policy")
    say(f'Successfully wrote {level} policy "{name}"!')
    if former_level not in ("", level):
        warn(
            f"Warning: The policy was {former_level}, and no longer rejects jobs. "
            f"To enforce it, repeat this command with -level {former_level}."
        )
    return 0


def _current_level(call: Call) -> str:
    try:
        return str(call.client.get(_path(call))["EnforcementLevel"])
    except ApiError:  # The policy is new, or the write reports the error.
        return ""


@command("sentinel list [options]", "List job admission policies.", flags=(JSON,))
def list_(call: Call) -> int:
    """List job admission policies."""
    policies = call.client.get("/v1/sentinel/policies", doing="listing policies")
    if not call.formatted(policies):
        rows = [[policy[field] for field in _COLUMNS.values()] for policy in policies]
        say(table("|".join(_COLUMNS), rows) if rows else "No policies found")
    return 0


@command(
    "sentinel read [options] <name>",
    "Show a job admission policy.",
    flags=(JSON, Flag("raw", "Print only the policy's expression.")),
    operands=(1, 1),
)
def read(call: Call) -> int:
    """Show a job admission policy."""
    policy = call.client.get(_path(call), doing="reading policy")
    source = policy["Policy"].replace("\r\n", "\n").rstrip()
    if call.options.on("raw"):
        say(source)
    elif not call.formatted(policy):
        say(pairs([(title, policy[field]) for title, field in _COLUMNS.items()]))
        section("Policy", source)
    return 0


@command("sentinel delete [options] <name>", "Delete a job admission policy.", operands=(1, 1))
def delete(call: Call) -> int:
    """Delete a job admission policy."""
    call.client.delete(_path(call), doing="deleting policy")
    say(f'Successfully deleted policy "{call.operand()}"!')
    return 0


def _path(call: Call) -> str:
    return f"/v1/sentinel/policy/{escaped(call.operand())}"
