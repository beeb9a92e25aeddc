"""Convert the -ssh-option flag to arguments for `ssh`."""

from nomadpy.api_client.errors import UsageError
from nomadpy.cli.core.flags import Options

_MAX_OPTIONS = 32
_MAX_LENGTH = 4096


def ssh_arguments(options: Options) -> tuple[str, ...]:
    """Raises UsageError, which never quotes an option, because a ProxyCommand can contain a password."""
    given = options.many("ssh-option")
    # A bare -o would consume the next argument.
    if not all(given):
        raise UsageError("-ssh-option requires KEY=VALUE")
    if len(given) > _MAX_OPTIONS or any(len(option) > _MAX_LENGTH for option in given):
        raise UsageError(
            f"-ssh-option is limited to {_MAX_OPTIONS} options of {_MAX_LENGTH} characters; use ~/.ssh/config for more"
        )
    return tuple(f"-o{option}" for option in given)
