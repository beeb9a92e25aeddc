"""The command lists printed by plain `nomadpy` and by command groups such as `nomadpy job`."""

from nomadpy.cli.registry import ALIASES, COMMANDS

_USAGE = "Usage: nomadpy [-version] [-help] <command> [args]"
COMMON = ("up", "ps", "status", "logs", "exec", "ui", "down", "run", "plan", "stop")
FIRST_COMMANDS = "demo cluster agent up ps logs rollback down run status chaos ui".split()

# In the order in which people need them. A top-level command that no section names is listed under "Other commands".
SECTIONS = {
    "Set up a cluster": "demo cluster context login node server agent",
    "Deploy and manage applications": "open cp restart scale env redeploy rollback outdated stack job deployment alloc var image registry scaling",
    "Store and protect data": "postgres volume backup kv plugin",
    "Route traffic": "ingress service port-forward network",
    "Monitor and troubleshoot": "alerts doctor traffic requests top event monitor eval agent-info",
    "Control access": "acl namespace quota sentinel tls setup",
    "Tune and maintain a cluster": "waste recommendation rebalance operator system",
    "Convert and check files": "import export migrate-from config fmt",
    "Run batch work": "runs mapreduce framework",
    "Test changes and failures": "simulate chaos",
}

# Descriptions of the top-level words that only group subcommands.
GROUPS = {
    "acl": "Manage ACL policies, roles, tokens, and auth methods",
    "alloc": "Inspect and control allocations",
    "backup": "Back up the whole cluster, and test restores",
    "cluster": "Create a cluster and add machines to it",
    "config": "Validate configuration and specification files",
    "context": "Save, select, and share access to clusters",
    "deployment": "Monitor, promote, and pause deployments",
    "env": "Manage the project's Compose variables",
    "eval": "Inspect scheduler evaluations",
    "event": "Stream cluster events",
    "framework": "Manage scheduling frameworks and their roles",
    "job": "Run, inspect, scale, and revert jobs",
    "image": "Store container images in the cluster",
    "ingress": "Manage HTTPS ingress",
    "kv": "Read and write the Consul-compatible KV store",
    "namespace": "Manage namespaces",
    "network": "Manage the cluster network",
    "node": "Inspect and drain nodes, and manage node pools",
    "operator": "Manage snapshots, Raft, keyrings, and the scheduler",
    "plugin": "Inspect CSI plugins",
    "postgres": "Run PostgreSQL with failover and backups",
    "quota": "Manage resource quotas",
    "registry": "Manage logins for image registries",
    "recommendation": "Review and apply resource recommendations",
    "runs": "Get the results of batch jobs",
    "scaling": "Inspect scaling policies",
    "sentinel": "Manage job admission policies",
    "server": "List, join, and remove servers",
    "service": "Inspect registered services",
    "setup": "Set up Vault for workload identities",
    "simulate": "Preview cluster changes or simulate nodes",
    "stack": "Deploy and manage Docker Compose stacks",
    "system": "Run garbage collection and other maintenance",
    "tls": "Create and inspect TLS certificates",
    "var": "Manage variables and secrets",
    "volume": "Manage host volumes and CSI volumes",
}


def overview(group: str = "") -> str:
    """Return the list of top-level commands, or the subcommands of a group such as `job`."""
    return _subcommands(group) if group else _top_level()


def introduction() -> str:
    """Return the commands that people start with, for plain `nomadpy`."""
    width = max(map(len, FIRST_COMMANDS))
    commands = [f"    {name:{width}}  {_summary(name)}" for name in FIRST_COMMANDS]
    more = "Run 'nomadpy -help' for all commands, or 'nomadpy <command> -help' for one."
    return "\n".join([_USAGE, "", "Common commands:", *commands, "", more])


def _top_level() -> str:
    sections = {"Common commands": list(COMMON)}
    sections |= {title: names.split() for title, names in SECTIONS.items()}
    listed = {name for names in sections.values() for name in names}
    sections["Other commands"] = sorted({name.split()[0] for name in COMMANDS} - listed)
    width = max(len(name) for names in sections.values() for name in names)
    lines = [_USAGE]
    for title, names in sections.items():
        lines += ["", f"{title}:", *(f"    {name:{width}}  {_summary(name)}" for name in names)]
    return "\n".join([*lines, "", "Run 'nomadpy <command> -help' for details and examples."])


def _subcommands(group: str) -> str:
    names = sorted(name for name in COMMANDS if name.startswith(group + " "))
    width = max(map(len, names))
    lines = [f"Usage: nomadpy {group} <subcommand> [options] [args]", ""]
    if group in GROUPS:
        lines += [f"  {GROUPS[group]}.", ""]
    lines += ["Subcommands:", *(f"    {name:{width}}  {_summary(name)}" for name in names)]
    return "\n".join(lines)


def _summary(name: str) -> str:
    return GROUPS.get(name) or COMMANDS[ALIASES.get(name, name)].summary
