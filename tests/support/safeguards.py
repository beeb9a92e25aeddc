"""Agent configuration for tests of what the built-in safeguards forbid."""

from nomadpy.config.cluster_defaults import SAFEGUARDS, render

EXEC = ("allowed_modes", "denied_host_uids", "denied_host_gids", "dynamic_users")


def lifted(*names):
    """Return HCL that lifts the safeguards with these last names, or all of them."""
    chosen = (row for row in SAFEGUARDS if not names or row.path[-1] in names)
    return render({row.name: row.relaxed for row in chosen})


def lifted_exec_policy():
    """Return the `exec` plugin's settings without safeguards."""
    return {row.path[-1]: row.relaxed for row in SAFEGUARDS if row.path[-1] in EXEC}
