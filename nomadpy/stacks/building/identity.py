"""Notice a project that has only its name in common with a deployed stack."""

import contextlib
import hashlib
import os
import socket

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.service_inputs import ProjectIdentity
from nomadpy.models.stacks.release import ReleaseOrigin
from nomadpy.runtime import programs
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import StackState

_MAX_TRAITS = 64
_GIT_TIMEOUT_S = 5


def identity_of(sources: Sources, stack: Stack) -> ProjectIdentity:
    """Describe the project that `stack`, with all of its services, was converted from."""
    checkouts = stack.storage.checkouts.values() if stack.storage else ()
    # Sorted digests are a consistent sample of a large project's traits.
    traits = sorted({trait for checkout in checkouts for trait in checkout.traits})[:_MAX_TRAITS]
    if saved := sources.saved:
        return ProjectIdentity(saved.identity.directory, saved.identity.first_commit, tuple(traits))
    directory = os.path.dirname(os.path.realpath(sources.paths[0]))
    place = hashlib.sha256(os.fsencode(f"{socket.gethostname()}:{directory}")).hexdigest()[:12]
    return ProjectIdentity(place, _first_commit(directory), tuple(traits))


def is_unrelated(state: StackState, stack: Stack, identity: ProjectIdentity) -> bool:
    """Whether the running stack seems to come from another project. The strongest evidence decides. Pure."""
    deployed = state.record.project or ProjectIdentity()
    if not state.jobs or deployed.directory == identity.directory:
        return False
    if deployed.first_commit and identity.first_commit:
        return deployed.first_commit != identity.first_commit
    if deployed.traits and identity.traits:
        return set(deployed.traits).isdisjoint(identity.traits)
    return state.jobs.keys().isdisjoint(job.id for job in stack.jobs)


def check_identity(
    client: Client, sources: Sources, state: StackState, stack: Stack
) -> ProjectIdentity:
    """Return the project's identity. Raises CliError if the stack is another project's, unless the user named it."""
    identity = identity_of(sources, stack)
    if is_unrelated(state, stack, identity):
        problem = one_line(
            f'stack "{state.name}" ({", ".join(sorted(state.jobs))}) seems to belong to another project, '
            "because it comes from another repository or has nothing in common with these files."
        )
        if state.record.project and not sources.name:
            raise CliError(
                f"No changes were made: {problem}\nTo keep them apart, use another stack name. "
                f"If it is the right stack, name it explicitly, as in -name {state.name}."
            )
        client.warn(f"The {problem}")
    return identity


def origin_of(sources: Sources) -> ReleaseOrigin:
    """Return the project's Git commit, which ends in "-dirty" if its tracked files have changed since."""
    if sources.saved:
        return ReleaseOrigin()
    git = ["git", "--no-optional-locks", "-C", os.path.dirname(os.path.realpath(sources.paths[0]))]
    with contextlib.suppress(OSError, UnicodeError):
        line = programs.run(
            [*git, "log", "-1", "--no-show-signature", "--format=%h %s"], _GIT_TIMEOUT_S
        ).stdout
        commit, _, subject = line.strip().partition(" ")
        if (
            commit
            and programs.run([*git, "status", "--porcelain", "-uno", "."], _GIT_TIMEOUT_S).stdout
        ):
            commit += "-dirty"
        return ReleaseOrigin(commit=commit, subject=one_line(subject))
    return ReleaseOrigin()


def _first_commit(directory: str) -> str:
    """Return "" without git, outside a repository, and in a shallow clone, which CI systems use."""

    def git(*words: str) -> str:
        return programs.run(["git", "-C", directory, *words], _GIT_TIMEOUT_S).stdout.strip()

    with contextlib.suppress(OSError):
        if git("rev-parse", "--is-shallow-repository") == "false":
            return git("rev-list", "--max-parents=0", "--first-parent", "HEAD", "--")[:12]
    return ""
