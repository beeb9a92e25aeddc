"""The `stack promote` command, which deploys a release to another namespace or cluster."""

from nomadpy.api_client.errors import UsageError
from nomadpy.cli.commands.importing import APPLYING, deploy_lock, named_stack, sources_of
from nomadpy.cli.commands.up import MONITOR, RECONCILE, deploy, requested_watch
from nomadpy.cli.core.command import GENERAL, VERBOSE, Call, command
from nomadpy.cli.core.flags import many, text
from nomadpy.cli.files.variable_flags import VARIABLES
from nomadpy.cli.progress.stacks import show_preparation, showing_deployment
from nomadpy.local.application import application_files
from nomadpy.stacks.operations.promotion import Promotion

_NEED_FILES = ("env-file", "profile", "var", "var-file")


@command(
    "stack promote [options] [<stack>]",
    "Deploy a release that has passed to another namespace or cluster. The target gets the same images, with its own "
    "variables and secrets. Nothing is built, and both histories record the promotion.\n\n"
    "The general options select the source.",
    flags=(
        text(
            "to-namespace", "The target's namespace. Defaults to that of its context.", "namespace"
        ),
        text(
            "to-context",
            "The target's saved context. Defaults to the source's cluster and token.",
            "name",
        ),
        text("to-stack", "The target's stack name. Defaults to the source's.", "stack"),
        text(
            "release",
            "The release to promote. Defaults to the newest, or with -f, to the newest of the checkout's commit.",
            "number",
        ),
        many(
            "f",
            "Use this Compose file or job file instead of those that the release saved. Can be repeated.",
            "path",
        ),
        many(
            "env-file",
            "With -f, read the target's variables from this file. Can be repeated.",
            "path",
        ),
        many("profile", "With -f, enable a Compose profile. Can be repeated.", "name"),
        *VARIABLES,
        *APPLYING,
        RECONCILE,
        MONITOR,
        VERBOSE,
    ),
    operands=(0, 1),
    examples=(
        "nomadpy stack promote -namespace staging -to-namespace production shop",
        "nomadpy stack promote -context staging -to-context production -f compose.yaml -env-file production.env shop",
    ),
)
def promote(call: Call) -> int:
    """Promote a release."""
    options = call.options
    if not any(options.text(name) for name in ("to-namespace", "to-context", "to-stack")):
        raise UsageError("Choose the target with -to-namespace, -to-context or -to-stack")
    number = options.text("release")
    if "release" in options.given and not (number.isdecimal() and len(number) < 10):
        raise UsageError(f'-release must be a number, not "{number}"')
    files = options.many("f")
    if not files and (present := [name for name in _NEED_FILES if name in options.given]):
        raise UsageError(f"-{present[0]} requires -f")
    mode = requested_watch(call)
    target = _target_call(call)
    if target.client.settings.namespace == "*":
        raise UsageError("Specify a single namespace instead of *")
    sources = sources_of(
        target, application_files(files) if files else [], options.text("to-stack")
    )
    with showing_deployment(target), deploy_lock(target) as lock:
        show_preparation(target)
        promotion = Promotion(
            call.client, target.client, named_stack(call), sources, int(number) if number else None
        )
        return deploy(target, promotion.plan(lock), mode, on_success=promotion.record)


def _target_call(call: Call) -> Call:
    """Return the same command with the target's cluster and namespace. The source's token must not reach another cluster."""
    given = dict(call.options.given)
    if "to-context" in given:
        connection = {flag.name for flag in GENERAL} - {"no-color", "force-color"}
        given = {name: value for name, value in given.items() if name not in connection}
        given["context"] = call.options.text("to-context")
    if namespace := call.options.text("to-namespace"):
        given["namespace"] = namespace
    return call.with_flags(given)
