"""The `cluster rotate-credentials` command."""

from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import say


@command(
    "cluster rotate-credentials [options]",
    "End the access of a lost laptop or a former administrator. This deletes every ACL token and join token, and replaces "
    "the CA, the root keys, the backups' encryption keys and the HTTPS certificates. Tasks keep running. It then lists "
    "what you have to do yourself.\n\n"
    "It requires a context with a management token, in which it saves the only new token. If AWS_ACCESS_KEY_ID and "
    "AWS_SECRET_ACCESS_KEY have a new access key for the bucket, the cluster switches to it.\n\n"
    "Backups are paused until they have new keys. After an interruption or an error, run it again on the same machine.",
    flags=(
        text(
            "recovery-file",
            "Where to write the new recovery file. Defaults to your home directory.",
            "path",
        ),
        text(
            "keyring-file",
            'The key of the servers\' keyring "file" block, to include in the recovery file.',
            "path",
        ),
        Flag(
            "force",
            "Continue without offline clients, which then have to rejoin, and without a new CA if the cluster cannot rotate it.",
        ),
        Flag("dry-run", "Show the plan, and change nothing."),
        Flag("yes", "Do not ask for confirmation."),
    ),
    examples=("nomadpy cluster rotate-credentials",),
)
def rotate_credentials(call: Call) -> int:
    """Replace every credential."""
    from nomadpy.cli.commands.cluster.remote.terminal import Terminal, confirm
    from nomadpy.restore.credentials import CredentialOptions, CredentialRotation

    flags = call.options
    options = CredentialOptions(
        recovery_file=flags.text("recovery-file"),
        keyring_file=flags.text("keyring-file"),
        force=flags.on("force"),
    )
    with CredentialRotation(call.client.settings, options, Terminal(flags)) as rotation:
        plan = rotation.plan()
        if not confirm(call, plan.describe(), required=True):
            return 0
        tasks = rotation.apply(plan)
    say("\nThe cluster's part is done. Only you can do the rest:")
    for number, task in enumerate(tasks, 1):
        say(f"{number:3}. {task}")
    return 0
