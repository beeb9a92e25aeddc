"""The `context admin` command, which turns root on any server into access to the cluster."""

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.context import REPLACE, USE, report_saved
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.output import say


@command(
    "context admin [options] <name>",
    "Create a management token and save it as a context. This needs no existing token: run it as root on any server, or "
    "with -ssh from another machine. The cluster must have a leader. The server's audit log records the access.",
    flags=(
        USE,
        REPLACE,
        text("config-dir", "The local server's configuration. Defaults to /etc/nomadpy.", "path"),
        text("ssh", "A server on which you are root or can use sudo.", "user@host"),
        many("ssh-option", "An option for `ssh -o`. Can be repeated.", "key=value"),
        Flag(
            "tunnel",
            "With -ssh, reach the API through SSH. This is the default if port 4646 is unreachable.",
        ),
    ),
    operands=(1, 1),
    general=False,
    examples=(
        "nomadpy context admin -use prod",
        "nomadpy context admin -use -ssh root@10.0.0.12 prod",
    ),
)
def admin(call: Call) -> int:
    """Create a token and save its context."""
    from nomadpy.api_client.logins import private_directory

    name, options = call.operand(), call.options
    is_remote = "ssh" in options.given
    for flag in ("config-dir",) if is_remote else ("ssh-option", "tunnel"):
        if flag in options.given:
            raise UsageError(
                f"-{flag} {'cannot be combined with' if is_remote else 'requires'} -ssh"
            )
    # Create no token that could not be saved.
    contexts.validate(Context(name, "https://localhost"))
    private_directory("hosts")
    if any(saved.name == name for saved in contexts.list_contexts()) and not options.on("replace"):
        raise CliError(
            f'Context "{name}" already exists. Choose another name, or add -replace. '
            "Its token stays valid until you revoke it; `nomadpy acl token list` shows all tokens."
        )
    context, accessor_id = _over_ssh(call) if is_remote else _on_this_host(call)
    context = context._replace(name=name)
    say(
        f"Created a management token. To revoke it, run: nomadpy acl token delete -context {name} {accessor_id}"
    )
    contexts.save_context(context, select=options.on("use"))
    client = Client(context.settings(), answer_s=30)
    try:
        client.get("/v1/acl/token/self", doing="checking the context")
        if is_remote:
            from nomadpy.provisioning.remote.own_token import rename

            say(f'The token is named "{rename(client, accessor_id)}".')
    except CliError as error:
        raise CliError(f'Context "{name}" was saved, but it does not work yet. {error}') from error
    finally:
        client.close()
    report_saved(name, is_default=options.on("use"))
    return 0


def _on_this_host(call: Call) -> tuple[Context, str]:
    from nomadpy.provisioning.admin_token import admin_context

    return admin_context([call.options.text("config-dir", "/etc/nomadpy")])


def _over_ssh(call: Call) -> tuple[Context, str]:
    from nomadpy.api_client.logins import Login
    from nomadpy.cli.commands.cluster.remote.terminal import Terminal, host_options
    from nomadpy.provisioning.remote.hosts import Connections
    from nomadpy.provisioning.remote.saved_contexts import routed_to

    with Connections(host_options(call.options)["ssh"], Terminal(call.options)) as connections:
        host = connections.open(Login(call.options.text("ssh")))
        if not host.agent.server_id:
            raise CliError(
                f"{host.destination} does not run a server as nomadpy.service. Choose one of the cluster's servers."
            )
        host.remember()
        created = host.call("admin_token")
        context = Context("", "", created["token"], created["ca_pem"])
        return routed_to(context, host, tunnel=call.options.on("tunnel")), created["accessor_id"]
