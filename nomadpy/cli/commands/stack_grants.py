"""The `stack grant`, `stack grants` and `stack revoke` commands."""

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.grants import grant_path
from nomadpy.api_client.views import views
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.output import age, say, table
from nomadpy.importers.model import slug
from nomadpy.jobspec.docker_needs import effect_of, explain_grants
from nomadpy.models.access.grant import FORMS, Grant, access_error, granted_to
from nomadpy.stacks.jobs import stack_jobs


@command(
    "stack grant [options] <stack> <access>...",
    "Let one stack's Docker containers use something that nodes deny by default. This requires a management token. "
    f"`up` prints the command that a stack needs.\n\nEach access is {FORMS}.",
    operands=(2, None),
    examples=("nomadpy stack grant vpn cap=net_admin device=/dev/net/tun",),
)
def grant(call: Call) -> int:
    """Add grants."""
    stack, *accesses = call.operands
    if stack != slug(stack):
        raise CliError(f'That project would be deployed as "{slug(stack)}", so use that name.')
    if error := next(filter(None, map(access_error, accesses)), ""):
        raise CliError(f"Error: {error}")
    for access in accesses:
        call.client.put(grant_path(stack, access), None, doing=f"granting {access}")
        say(f'Granted {access} to stack "{stack}"')
    say("\n".join(explain_grants(call.client.settings.namespace or "default", accesses)))
    # A service that failed for lack of a grant would otherwise wait out its rescheduling delay.
    for job in stack_jobs(call.client, stack):
        if job.type in ("service", "system") and not job.stop:
            body = {"JobID": job.id, "EvalOptions": {"ForceReschedule": True}}
            call.client.put(f"/v1/job/{escaped(job.id)}/evaluate", body, doing=f"retrying {job.id}")
    return 0


@command("stack grants [options]", "List what stacks have been granted.", flags=(JSON,))
def list_(call: Call) -> int:
    """List grants."""
    rows = call.client.get("/v1/grants", doing="listing grants")
    if not call.formatted(rows):
        cells = [
            (g.namespace, g.stack, g.access, g.granted_by, age(g.create_time), effect_of(g.access))
            for g in views(Grant, rows)
        ]
        say(table("Namespace|Stack|Access|By|Granted|Effect", cells) if rows else "No grants found")
    return 0


@command(
    "stack revoke [options] <stack> [<access>...]",
    "Revoke some or all of a stack's grants, which stops the containers that use them. This requires a management token.",
    operands=(1, None),
    examples=("nomadpy stack revoke vpn",),
)
def revoke(call: Call) -> int:
    """Revoke grants."""
    stack, *accesses = call.operands
    grants = views(Grant, call.client.get("/v1/grants", doing="listing grants"))
    accesses = accesses or [grant.access for grant in grants if grant.stack == stack]
    if not accesses:
        raise CliError(
            f'Stack "{stack}" has no grants in this namespace. See `nomadpy stack grants`.'
        )
    kept = granted_to(stack, (grant for grant in grants if grant.access not in accesses))
    if implied := ", ".join(sorted(kept.intersection(accesses))):
        raise CliError(f"The grant without :ro also allows {implied}. Revoke that one.")
    for access in accesses:
        call.client.delete(grant_path(stack, access), doing=f"revoking {access}")
        say(f'Revoked {access} from stack "{stack}"')
    say(
        "Nodes now stop the containers that use it. A disconnected node does so when it reconnects."
    )
    return 0
