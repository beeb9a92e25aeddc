"""Every command of the command line: its name, where it is, and what it does in a few words. None is imported here."""

from __future__ import annotations

from typing import NamedTuple


class Entry(NamedTuple):
    """Where a command is: module below nomadpy.cli, attribute, and one line for the overview."""

    module: str
    attribute: str
    summary: str


COMMANDS: dict[str, Entry] = {
    "acl auth-method create": Entry("acl.auth_method", "create", "Create an auth method"),
    "acl auth-method delete": Entry("acl.auth_method", "delete", "Delete an auth method"),
    "acl auth-method info": Entry("acl.auth_method", "info", "Show an auth method"),
    "acl auth-method list": Entry("acl.auth_method", "list_", "List the auth methods"),
    "acl auth-method update": Entry("acl.auth_method", "update", "Change an auth method"),
    "acl binding-rule create": Entry("acl.binding_rule", "create", "Create a binding rule"),
    "acl binding-rule delete": Entry("acl.binding_rule", "delete", "Delete a binding rule"),
    "acl binding-rule info": Entry("acl.binding_rule", "info", "Show a binding rule"),
    "acl binding-rule list": Entry("acl.binding_rule", "list_", "List the binding rules"),
    "acl binding-rule update": Entry("acl.binding_rule", "update", "Change a binding rule"),
    "acl bootstrap": Entry("acl.token", "bootstrap", "Make the first management token"),
    "acl policy apply": Entry("acl.policy", "apply", "Create or replace a policy"),
    "acl policy delete": Entry("acl.policy", "delete", "Delete a policy"),
    "acl policy info": Entry("acl.policy", "info", "Show a policy"),
    "acl policy list": Entry("acl.policy", "list_", "List policies"),
    "acl policy self": Entry("acl.policy", "self_", "List the policies of your token"),
    "acl role create": Entry("acl.role", "create", "Create a role"),
    "acl role delete": Entry("acl.role", "delete", "Delete a role"),
    "acl role info": Entry("acl.role", "info", "Show a role"),
    "acl role list": Entry("acl.role", "list_", "List roles"),
    "acl role update": Entry("acl.role", "update", "Change a role"),
    "acl token create": Entry("acl.token", "create", "Create a token"),
    "acl token delete": Entry("acl.token", "delete", "Delete a token"),
    "acl token info": Entry("acl.token", "info", "Show a token"),
    "acl token list": Entry("acl.token", "list_", "List tokens"),
    "acl token self": Entry("acl.token", "self_", "Show your token"),
    "acl token update": Entry("acl.token", "update", "Change a token"),
    "agent": Entry("agent", "agent", "Run an agent: server, client, or both"),
    "agent-info": Entry("status", "agent_info", "Show what the agent says about itself"),
    "alloc checks": Entry("service", "checks", "Show the health checks of an allocation"),
    "alloc exec": Entry("alloc.exec", "exec_", "Run a command in a task"),
    "alloc fs": Entry("alloc.files", "fs", "Look at an allocation's files"),
    "alloc logs": Entry("alloc.files", "logs", "Show the output of a task"),
    "alloc pause": Entry("alloc.commands", "pause", "Override the schedule of a task"),
    "alloc restart": Entry("alloc.commands", "restart", "Restart the tasks of an allocation"),
    "alloc signal": Entry(
        "alloc.commands", "signal", "Send a signal to the tasks of an allocation"
    ),
    "alloc stats": Entry("alloc.commands", "stats", "Show what an allocation uses"),
    "alloc status": Entry("alloc.commands", "status", "Show an allocation"),
    "alloc stop": Entry("alloc.commands", "stop", "Stop an allocation and place it anew"),
    "chaos": Entry("chaos", "chaos", "Break things on purpose, and see how your service stands it"),
    "completion": Entry("completion", "completion", "Print a script for your shell's completion"),
    "config validate": Entry("config_validate", "validate", "Check files of any kind"),
    "demo": Entry("demo", "demo", "Run a cluster on this machine, to look at"),
    "cluster init": Entry("cluster.commands", "init", "Make this machine the first of a cluster"),
    "cluster join": Entry("cluster.commands", "join", "Make this machine a member of a cluster"),
    "cluster token create": Entry("cluster.tokens", "create", "Let machines join the cluster"),
    "cluster token delete": Entry("cluster.tokens", "delete", "Delete a join token"),
    "cluster token list": Entry("cluster.tokens", "list_", "List the join tokens"),
    "deployment fail": Entry("deployment", "fail", "Mark a deployment as failed"),
    "deployment list": Entry("deployment", "list_", "List deployments"),
    "deployment pause": Entry("deployment", "pause", "Hold a deployment"),
    "deployment promote": Entry("deployment", "promote", "Promote a deployment's canaries"),
    "deployment resume": Entry("deployment", "resume", "Let a held deployment go on"),
    "deployment status": Entry("deployment", "status", "Show a deployment"),
    "deployment unblock": Entry("deployment", "unblock", "Unblock a deployment over regions"),
    "doctor": Entry("doctor", "doctor", "Check this host and its cluster for problems"),
    "eval delete": Entry("evaluation", "delete", "Delete evaluations"),
    "eval explain": Entry("job.explain", "evaluation", "Say what keeps a job from being placed"),
    "eval list": Entry("evaluation", "list_", "List evaluations"),
    "eval status": Entry("evaluation", "status", "Show an evaluation"),
    "event stream": Entry("events", "stream", "Show what changes in the cluster, as it happens"),
    "export": Entry("exporting", "export_", "Write jobs for Compose or Kubernetes"),
    "fmt": Entry("job.source", "format_files", "Format HCL files"),
    "framework list": Entry("framework", "list_", "List frameworks"),
    "framework role apply": Entry(
        "framework", "role_apply", "Set the weight and the reservations of a role"
    ),
    "framework role delete": Entry("framework", "role_delete", "Delete a role"),
    "framework role list": Entry("framework", "role_list", "List roles and their shares"),
    "framework status": Entry("framework", "status", "Show a framework and its tasks"),
    "framework teardown": Entry("framework", "teardown", "Remove a framework and stop its tasks"),
    "import": Entry("importing", "import_", "Turn files of another orchestrator into jobs"),
    "job action": Entry("alloc.exec", "action", "Run an action of a job's task"),
    "job allocs": Entry("job.status", "allocs", "List a job's allocations"),
    "job deployments": Entry("deployment", "of_job", "List a job's deployments"),
    "job dispatch": Entry("job.children", "dispatch", "Run a parameterized job"),
    "job eval": Entry("job.commands", "evaluate", "Have a job evaluated again"),
    "job explain": Entry("job.explain", "job", "Say why a job is placed as it is, or is not"),
    "job graph": Entry("job.graph", "graph", "Show which jobs wait for which"),
    "job history": Entry("job.history", "history", "List a job's versions, and how they differ"),
    "job init": Entry("job.source", "init", "Write an example of a job file"),
    "job inspect": Entry("job.status", "inspect", "Print a job as JSON"),
    "job periodic force": Entry("job.children", "force", "Launch a periodic job now"),
    "job plan": Entry("job.plan", "plan", "Show what running a job file would change"),
    "job promote": Entry("deployment", "promote_job", "Promote a job's canaries"),
    "job restart": Entry("job.restart", "restart", "Restart the allocations of a job"),
    "job revert": Entry("job.commands", "revert", "Go back to an earlier version of a job"),
    "job run": Entry("job.commands", "run", "Run a job, or change one that runs"),
    "job scale": Entry("job.commands", "scale", "Change the count of a task group"),
    "job scaling-events": Entry("scaling", "events", "List how a job was scaled"),
    "job start": Entry("job.versions", "start", "Run a stopped job again"),
    "job status": Entry("job.status", "status", "Show jobs, or one job"),
    "job stop": Entry("job.commands", "stop", "Stop a job"),
    "job tag apply": Entry("job.versions", "tag", "Name a version of a job"),
    "job tag unset": Entry("job.versions", "untag", "Take the name off a version of a job"),
    "job validate": Entry("job.plan", "validate", "Check a job file"),
    "login": Entry("acl.login", "login", "Log in with an identity provider"),
    "mapreduce": Entry("mapreduce.command", "mapreduce", "Run a mapper and a reducer over files"),
    "migrate-from": Entry("migrate.command", "migrate_from", "Copy jobs and more from a Nomad"),
    "monitor": Entry("status", "monitor", "Follow the agent's log"),
    "monitor export": Entry("monitor_export", "export", "Print an agent's log file"),
    "namespace apply": Entry("namespace", "apply", "Create a namespace, or change one"),
    "namespace delete": Entry("namespace", "delete", "Delete a namespace"),
    "namespace inspect": Entry("namespace", "inspect", "Print a namespace as JSON"),
    "namespace list": Entry("namespace", "list_", "List namespaces"),
    "namespace status": Entry("namespace", "status", "Show a namespace"),
    "node cleanup": Entry(
        "node.cleanup", "cleanup", "Remove what a stopped client left on this host"
    ),
    "node config": Entry("node.config", "config", "Show or replace the servers of an agent"),
    "node drain": Entry("node.commands", "drain", "Move all work off a node"),
    "node eligibility": Entry("node.commands", "eligibility", "Allow or forbid new work on a node"),
    "node identity get": Entry("node.identity", "get", "Show what a node's identity says"),
    "node identity renew": Entry("node.identity", "renew", "Have a node renew its identity"),
    "node intro create": Entry("node.identity", "introduce", "Make a token for a new node"),
    "node meta apply": Entry("node.config", "apply", "Change the metadata of a node"),
    "node meta read": Entry("node.config", "read", "Show the metadata of a node"),
    "node pool apply": Entry("node.pool", "apply", "Create a node pool, or change one"),
    "node pool delete": Entry("node.pool", "delete", "Delete a node pool"),
    "node pool info": Entry("node.pool", "info", "Show a node pool"),
    "node pool init": Entry("node.pool", "init", "Write an example specification of a node pool"),
    "node pool jobs": Entry("node.pool", "jobs", "List the jobs of a node pool"),
    "node pool list": Entry("node.pool", "list_", "List node pools"),
    "node pool nodes": Entry("node.pool", "nodes", "List the nodes of a node pool"),
    "node pool scaling": Entry("node.pool", "scaling", "Show how nodes are added and removed"),
    "node status": Entry("node.status", "status", "Show nodes, or one node"),
    "operator api": Entry("operator.commands", "api", "Send any request to the API"),
    "operator autopilot get-config": Entry(
        "operator.commands", "autopilot", "Show autopilot's settings"
    ),
    "operator autopilot set-config": Entry(
        "operator.raft", "set_autopilot", "Change autopilot's settings"
    ),
    "operator autopilot health": Entry(
        "operator.commands", "health", "Show the health of the servers"
    ),
    "operator capacity": Entry(
        "operator.commands", "capacity", "Show what the cluster has, and what is taken of it"
    ),
    "operator debug": Entry("operator.debug", "debug", "Gather what a report needs"),
    "operator fault": Entry(
        "operator.fault", "fault", "Have a node of the cluster break itself for a time"
    ),
    "operator fault list": Entry("operator.fault", "list_faults", "List the running faults"),
    "operator fault stop": Entry("operator.fault", "stop", "Stop a running fault"),
    "operator gossip keyring generate": Entry(
        "operator.gossip", "generate", "Make a key for gossip"
    ),
    "operator gossip keyring install": Entry("operator.gossip", "install", "Install a gossip key"),
    "operator gossip keyring list": Entry("operator.gossip", "list_", "List the gossip keys"),
    "operator gossip keyring remove": Entry("operator.gossip", "remove", "Remove a gossip key"),
    "operator gossip keyring use": Entry("operator.gossip", "use", "Use a gossip key"),
    "operator loops": Entry(
        "operator.commands", "loops", "Show what the duties of the leader did last"
    ),
    "operator metrics": Entry("operator.commands", "metrics", "Print the agent's metrics"),
    "operator raft list-peers": Entry("operator.commands", "raft_peers", "List the raft servers"),
    "operator raft remove-peer": Entry(
        "operator.raft", "remove_peer", "Remove a server from the raft configuration"
    ),
    "operator raft transfer-leadership": Entry(
        "operator.raft", "transfer", "Hand leadership to another server"
    ),
    "operator root keyring list": Entry("operator.keyring", "list_", "List the root keys"),
    "operator root keyring remove": Entry("operator.keyring", "remove", "Remove a root key"),
    "operator root keyring rotate": Entry("operator.keyring", "rotate", "Make a new root key"),
    "operator snapshot inspect": Entry("operator.snapshot", "inspect", "Check and show a snapshot"),
    "operator snapshot redact": Entry(
        "operator.snapshot", "redact", "Take the keys out of a snapshot"
    ),
    "operator snapshot restore": Entry(
        "operator.snapshot", "restore", "Replace the state by a snapshot"
    ),
    "operator snapshot save": Entry("operator.snapshot", "save", "Save the state into a file"),
    "operator snapshot state": Entry("operator.snapshot", "state", "Print a snapshot as JSON"),
    "operator scheduler get-config": Entry(
        "operator.commands", "scheduler", "Show the scheduler's settings"
    ),
    "operator scheduler set-config": Entry(
        "operator.commands", "set_scheduler", "Change the scheduler's settings"
    ),
    "quota apply": Entry("quota", "apply", "Create a quota, or change one"),
    "quota delete": Entry("quota", "delete", "Delete a quota"),
    "quota init": Entry("quota", "init", "Write an example specification of a quota"),
    "quota inspect": Entry("quota", "inspect", "Print a quota and its use as JSON"),
    "quota list": Entry("quota", "list_", "List quotas"),
    "quota status": Entry(
        "quota", "status", "Show the limits of a quota, and what is used of them"
    ),
    "recommendation apply": Entry(
        "recommendation", "apply", "Give tasks the recommended resources"
    ),
    "recommendation dismiss": Entry("recommendation", "dismiss", "Dismiss recommendations"),
    "recommendation info": Entry("recommendation", "info", "Show a recommendation"),
    "recommendation list": Entry("recommendation", "list_", "List recommended resources of tasks"),
    "scaling policy info": Entry("scaling", "info", "Show a scaling policy"),
    "scaling policy list": Entry("scaling", "list_", "List scaling policies"),
    "sentinel apply": Entry("sentinel", "apply", "Write a policy that jobs must meet"),
    "sentinel delete": Entry("sentinel", "delete", "Delete a policy for jobs"),
    "sentinel list": Entry("sentinel", "list_", "List policies for jobs"),
    "sentinel read": Entry("sentinel", "read", "Show a policy for jobs"),
    "server force-leave": Entry("status", "force_leave", "Treat a failed server as gone"),
    "server join": Entry("status", "join", "Join this server to others"),
    "server members": Entry("status", "members", "List the servers"),
    "service delete": Entry("service", "delete", "Remove a registration that was left behind"),
    "service info": Entry("service", "info", "List where a service is reached"),
    "service list": Entry("service", "list_", "List services"),
    "rebalance": Entry("rebalance", "rebalance", "Move allocations for the cluster's good"),
    "setup vault": Entry("setup", "vault", "List the jobs that lack an identity for Vault"),
    "simulate change": Entry("simulate_change", "change", "Say what would move if things changed"),
    "simulate nodes": Entry(
        "simulate", "nodes", "Register nodes that run nothing, to measure servers"
    ),
    "stack deploy": Entry("stack", "deploy", "Run or update the services of a Compose file"),
    "stack ls": Entry("stack", "list_", "List stacks"),
    "stack ps": Entry("stack", "ps", "List the allocations of a stack"),
    "stack rm": Entry("stack", "rm", "Remove stacks"),
    "status": Entry("status", "status", "Show whatever has this id, or all jobs"),
    "system gc": Entry("status", "gc", "Collect garbage now"),
    "system reconcile summaries": Entry("status", "reconcile", "Count the job summaries anew"),
    "tls ca create": Entry("tls", "ca_create", "Make the cluster's certificate authority"),
    "tls ca info": Entry("tls", "ca_info", "Show a CA certificate"),
    "tls cert create": Entry(
        "tls", "cert_create", "Issue a certificate for a server, client or the CLI"
    ),
    "tls cert info": Entry("tls", "cert_info", "Show a certificate"),
    "ui": Entry("ui", "ui", "Open the web interface"),
    "top": Entry("top.commands", "top", "Show what uses the most CPU and memory, live"),
    "var get": Entry("variable", "get", "Show a variable"),
    "var init": Entry("variable", "init", "Write an example specification of a variable"),
    "var list": Entry("variable", "list_", "List variables"),
    "var lock": Entry("variable_lock", "lock", "Run a command while holding a variable's lock"),
    "var purge": Entry("variable", "purge", "Remove a variable"),
    "var put": Entry("variable", "put", "Create a variable, or write it anew"),
    "version": Entry("status", "version", "Print the version"),
    "volume claim delete": Entry("volume", "claim_delete", "Forget which volume a group holds"),
    "volume claim list": Entry("volume", "claim_list", "List which groups hold which volumes"),
    "volume create": Entry("volume", "create", "Make a host volume on a node"),
    "volume delete": Entry("volume", "delete", "Delete a host volume"),
    "volume init": Entry("volume", "init", "Write an example specification of a host volume"),
    "volume register": Entry("volume", "register", "Make a directory known as a host volume"),
    "volume status": Entry("volume", "status", "Show host volumes, or one of them"),
}

ALIASES = {
    "run": "job run",
    "plan": "job plan",
    "start": "job start",
    "stop": "job stop",
    "validate": "job validate",
    "init": "job init",
    "inspect": "job inspect",
    "join": "cluster join",
    "logs": "alloc logs",
    "action": "job action",
    "debug": "operator debug",
    "exec": "alloc exec",
    "fs": "alloc fs",
    "client-config": "node config",
    "alloc-status": "alloc status",
    "eval-status": "eval status",
    "node-status": "node status",
    "node-drain": "node drain",
    "server-members": "server members",
    "server-join": "server join",
    "server-force-leave": "server force-leave",
    "node show": "node status",
    "job list": "job status",
}


def find(line: list[str]) -> tuple[str, list[str]]:
    """The longest command a line begins with, and the rest of it; ("", line) when there is none."""
    if line[:1] == ["init"] and _makes_cluster(line[1:]):
        return "cluster init", line[1:]
    for length in range(min(4, len(line)), 0, -1):
        name = " ".join(line[:length])
        name = ALIASES.get(name, name)
        if name in COMMANDS:
            return name, line[length:]
    return "", line


def _makes_cluster(rest: list[str]) -> bool:
    """Whether `init` is that of a cluster. Without -server it is Nomad's short name of `job init`."""
    return any(word.lstrip("-").partition("=")[0] == "server" for word in rest if word[:1] == "-")
