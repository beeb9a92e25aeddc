"""The command registry: every command's name, location, and summary. It imports no command modules."""

from importlib import import_module
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from nomadpy.cli.core.command import Command


class Entry(NamedTuple):
    """A command's module (relative to nomadpy.cli.commands), attribute name, and one-line summary."""

    module: str
    attribute: str
    summary: str

    def load(self) -> Command:
        """Import the command."""
        module = import_module(f"nomadpy.cli.commands.{self.module}")
        command: Command = getattr(module, self.attribute)
        return command


COMMANDS: dict[str, Entry] = {
    "acl auth-method create": Entry("acl.auth_method", "create", "Create an auth method"),
    "acl auth-method delete": Entry("acl.auth_method", "delete", "Delete an auth method"),
    "acl auth-method info": Entry("acl.auth_method", "info", "Show an auth method"),
    "acl auth-method list": Entry("acl.auth_method", "list_", "List auth methods"),
    "acl auth-method update": Entry("acl.auth_method", "update", "Update an auth method"),
    "acl binding-rule create": Entry("acl.binding_rule", "create", "Create a binding rule"),
    "acl binding-rule delete": Entry("acl.binding_rule", "delete", "Delete a binding rule"),
    "acl binding-rule info": Entry("acl.binding_rule", "info", "Show a binding rule"),
    "acl binding-rule list": Entry("acl.binding_rule", "list_", "List binding rules"),
    "acl binding-rule update": Entry("acl.binding_rule", "update", "Update a binding rule"),
    "acl bootstrap": Entry("acl.token", "bootstrap", "Create the initial management token"),
    "acl policy apply": Entry("acl.policy", "apply", "Create or replace a policy"),
    "acl policy delete": Entry("acl.policy", "delete", "Delete a policy"),
    "acl policy info": Entry("acl.policy", "info", "Show a policy"),
    "acl policy list": Entry("acl.policy", "list_", "List policies"),
    "acl policy self": Entry("acl.policy", "self_", "List the policies attached to your token"),
    "acl role create": Entry("acl.role", "create", "Create a role"),
    "acl role delete": Entry("acl.role", "delete", "Delete a role"),
    "acl role info": Entry("acl.role", "info", "Show a role"),
    "acl role list": Entry("acl.role", "list_", "List roles"),
    "acl role update": Entry("acl.role", "update", "Update a role"),
    "acl token create": Entry("acl.token", "create", "Create a token"),
    "acl token delete": Entry("acl.token", "delete", "Delete a token"),
    "acl token info": Entry("acl.token", "info", "Show a token"),
    "acl token list": Entry("acl.token", "list_", "List tokens"),
    "acl token self": Entry("acl.token", "self_", "Show your token"),
    "acl token update": Entry("acl.token", "update", "Update a token"),
    "agent": Entry("agent", "agent", "Run an agent as a server, a client, or both"),
    "agent-info": Entry("status", "agent_info", "Show the local agent's status"),
    "alerts": Entry("alerts", "list_", "List current problems, and manage notifications"),
    "alerts channel add": Entry("alerts", "add_channel", "Add or replace a notification channel"),
    "alerts channel delete": Entry("alerts", "delete_channel", "Delete a notification channel"),
    "alerts channel list": Entry("alerts", "list_channels", "List notification channels"),
    "alerts channel test": Entry("alerts", "test_channel", "Send a test message"),
    "alerts silence add": Entry("alerts", "add_silence", "Suppress notifications for a while"),
    "alerts silence delete": Entry("alerts", "delete_silence", "End a silence"),
    "alerts silence list": Entry("alerts", "list_silences", "List silences"),
    "alloc checks": Entry("service", "checks", "Show an allocation's health checks"),
    "alloc exec": Entry("alloc.exec", "exec_", "Run a command in a task"),
    "alloc fs": Entry("alloc.files", "fs", "Browse an allocation's files"),
    "alloc logs": Entry("alloc.files", "logs", "Show a task's logs"),
    "alloc pause": Entry("alloc.commands", "pause", "Override a task's schedule"),
    "alloc restart": Entry("alloc.commands", "restart", "Restart an allocation's tasks"),
    "alloc signal": Entry("alloc.commands", "signal", "Send a signal to an allocation's tasks"),
    "alloc stats": Entry("alloc.commands", "stats", "Show an allocation's resource usage"),
    "alloc status": Entry("alloc.commands", "status", "Show an allocation's status"),
    "alloc stop": Entry("alloc.commands", "stop", "Stop and reschedule an allocation"),
    "backup disable": Entry("backup", "disable", "Stop the cluster's backups"),
    "backup enable": Entry("backup", "enable", "Back up the whole cluster to S3 storage"),
    "backup recovery-file": Entry("backup", "write_recovery_file", "Write the recovery file again"),
    "backup restore": Entry("restore", "application", "Restore an application to an earlier time"),
    "backup rotate-keys": Entry("backup", "rotate_keys", "Replace the backups' encryption keys"),
    "backup run": Entry("backup", "run", "Back up everything now"),
    "backup status": Entry("backup", "status", "Show the last backups and tested restores"),
    "backup test": Entry("backup", "test_restores", "Restore the backups into scratch space now"),
    "backup undelete": Entry("backup", "undelete", "Put back backups that a node deleted"),
    "backup verify": Entry("backup", "verify", "Check that a recovery file still works"),
    "chaos": Entry("chaos", "chaos", "Inject faults to test a service's resilience"),
    "completion": Entry("completion", "completion", "Print a shell completion script"),
    "config validate": Entry(
        "config_validate", "validate", "Validate configuration and specification files"
    ),
    "context admin": Entry("context_admin", "admin", "Get admin access as root on a server"),
    "context delete": Entry("context", "delete", "Delete a context"),
    "context import": Entry(
        "context_sharing", "import_", "Save a context that was shared with you"
    ),
    "context list": Entry("context", "list_", "List contexts"),
    "context save": Entry("context", "save", "Save a cluster's address and credentials"),
    "context share": Entry("context_sharing", "share", "Give a teammate or CI pipeline access"),
    "context use": Entry("context", "use", "Select the default context"),
    "demo": Entry("demo", "demo", "Run a demo cluster on this machine"),
    "cluster finalize": Entry("cluster.status", "finalize", "Finalize an upgrade"),
    "cluster plan": Entry("cluster_directory", "plan", "Compare the cluster with a directory"),
    "cluster apply": Entry("cluster_directory", "apply", "Make the cluster match a directory"),
    "cluster export": Entry("cluster_directory", "export", "Describe the cluster in a directory"),
    "cluster ca": Entry("trust", "ca", "Print or save the cluster's CA certificates"),
    "cluster import-ca": Entry("trust", "import_ca", "Let the cluster issue certificates"),
    "cluster init": Entry("cluster.commands", "init", "Create a cluster, here or over SSH"),
    "cluster add": Entry("cluster.remote.commands", "add", "Add hosts over SSH"),
    "cluster address": Entry("cluster.commands", "address", "Change a host's addresses"),
    "cluster move-data": Entry(
        "cluster.remote.commands", "move_data", "Move a host's data to another disk"
    ),
    "cluster recover": Entry("cluster.remote.commands", "recover", "Recover from a lost quorum"),
    "cluster remove": Entry("cluster.remote.commands", "remove", "Drain and uninstall a host"),
    "cluster reboot": Entry("cluster.remote.commands", "reboot", "Reboot hosts one at a time"),
    "cluster repair": Entry("cluster.remote.commands", "repair", "Reinstall a damaged host"),
    "cluster download": Entry(
        "cluster.remote.commands", "download", "Download the runtime for offline hosts"
    ),
    "cluster replace": Entry("cluster.remote.commands", "replace", "Replace a dead host"),
    "cluster upgrade": Entry("cluster.remote.commands", "upgrade", "Upgrade hosts over SSH"),
    "cluster join": Entry("cluster.commands", "join", "Join this machine to a cluster"),
    "cluster restore": Entry("restore", "cluster", "Restore a lost cluster on fresh hosts"),
    "cluster revocations": Entry("trust", "revocations", "List revoked agents and certificates"),
    "cluster revoke": Entry("trust", "revoke_certificate", "Revoke a user certificate"),
    "cluster rotate-ca": Entry("trust", "rotate_ca", "Replace the cluster's CA"),
    "cluster rotate-credentials": Entry(
        "cluster.credentials", "rotate_credentials", "End the access of a lost laptop"
    ),
    "cluster set": Entry("cluster_settings", "set_", "Change cluster-wide settings"),
    "cluster settings": Entry("cluster_settings", "show", "Show cluster-wide settings"),
    "cluster unset": Entry("cluster_settings", "unset", "Remove cluster-wide settings"),
    "cluster status": Entry(
        "cluster.status", "status", "Show versions, certificate expiry, and backups"
    ),
    "cluster token create": Entry("cluster.tokens", "create", "Create a join token"),
    "cluster token delete": Entry("cluster.tokens", "delete", "Delete a join token"),
    "cluster token history": Entry("cluster.tokens", "history", "List the uses of join tokens"),
    "cluster token list": Entry("cluster.tokens", "list_", "List join tokens"),
    "deployment fail": Entry("deployment", "fail", "Mark a deployment as failed"),
    "deployment list": Entry("deployment", "list_", "List deployments"),
    "deployment pause": Entry("deployment", "pause", "Pause a deployment"),
    "deployment promote": Entry("deployment", "promote", "Promote a deployment's canaries"),
    "deployment resume": Entry("deployment", "resume", "Resume a paused deployment"),
    "deployment status": Entry("deployment", "status", "Show a deployment's status"),
    "deployment unblock": Entry("deployment", "unblock", "Unblock a multiregion deployment"),
    "doctor": Entry("doctor", "doctor", "Check this host and its cluster for problems"),
    "down": Entry("up", "down", "Remove the application in the current directory"),
    "eval delete": Entry("evaluation", "delete", "Delete evaluations"),
    "eval explain": Entry(
        "job.explain", "evaluation", "Explain an evaluation's placement failures"
    ),
    "eval list": Entry("evaluation", "list_", "List evaluations"),
    "eval status": Entry("evaluation", "status", "Show an evaluation's status"),
    "event stream": Entry("events", "stream", "Stream cluster events"),
    "export": Entry("exporting", "export_", "Convert jobs to Compose or Kubernetes files"),
    "fmt": Entry("job.source", "format_files", "Format HCL files"),
    "framework list": Entry("framework", "list_", "List frameworks"),
    "framework role apply": Entry(
        "framework", "role_apply", "Set a role's weight and reservations"
    ),
    "framework role delete": Entry("framework", "role_delete", "Delete a role"),
    "framework role list": Entry("framework", "role_list", "List roles and their shares"),
    "framework status": Entry("framework", "status", "Show a framework and its tasks"),
    "framework teardown": Entry("framework", "teardown", "Remove a framework and stop its tasks"),
    "import": Entry("importing", "import_", "Convert another orchestrator's files to jobs"),
    "job action": Entry("alloc.exec", "action", "Run an action defined in a job"),
    "job allocs": Entry("job.status", "allocs", "List a job's allocations"),
    "job deployments": Entry("deployment", "of_job", "List a job's deployments"),
    "job dispatch": Entry("job.children", "dispatch", "Dispatch a parameterized job"),
    "job eval": Entry("job.commands", "evaluate", "Force a new evaluation of a job"),
    "job explain": Entry("job.explain", "job", "Explain a job's placement decisions"),
    "job graph": Entry("job.graph", "graph", "Show dependencies between jobs"),
    "job history": Entry("job.history", "history", "Show a job's version history"),
    "job init": Entry("job.source", "init", "Create an example job file"),
    "job inspect": Entry("job.status", "inspect", "Print a job as JSON"),
    "job logs": Entry("job.logs", "logs", "Show the logs of all of a job's allocations"),
    "job periodic force": Entry("job.children", "force", "Launch a periodic job now"),
    "job plan": Entry("job.plan", "plan", "Preview the changes a job file would make"),
    "job promote": Entry("deployment", "promote_job", "Promote a job's canaries"),
    "job restart": Entry("job.restart", "restart", "Restart a job's allocations"),
    "job revert": Entry("job.commands", "revert", "Revert a job to an earlier version"),
    "job rollback": Entry("job.rollback", "rollback", "Deploy the previous good release"),
    "job run": Entry("job.commands", "run", "Run a new job or update an existing one"),
    "job scale": Entry("job.commands", "scale", "Change a task group's count"),
    "job scaling-events": Entry("scaling", "events", "List a job's scaling events"),
    "job start": Entry("job.versions", "start", "Start a stopped job"),
    "job status": Entry("job.status", "status", "List jobs or show a job's status"),
    "job stop": Entry("job.commands", "stop", "Stop a job"),
    "job tag apply": Entry("job.versions", "tag", "Tag a job version"),
    "job tag unset": Entry("job.versions", "untag", "Remove a tag from a job version"),
    "job token": Entry("acl.token", "for_job", "Create a token for one job's runs"),
    "job usage": Entry("usage", "job_usage", "Show a job's usage history"),
    "job validate": Entry("job.plan", "validate", "Validate a job file"),
    "image delete": Entry("image", "delete", "Delete an image from the cluster"),
    "image list": Entry("image", "list_", "List the images stored in the cluster"),
    "image push": Entry("image", "push", "Upload a local Docker image to the cluster"),
    "ingress certificate delete": Entry(
        "ingress.certificates", "delete", "Delete an uploaded certificate"
    ),
    "ingress certificate list": Entry("ingress.certificates", "list_", "List ingress certificates"),
    "ingress certificate renew": Entry(
        "ingress.certificates", "renew", "Replace certificates and their keys"
    ),
    "ingress certificate retry": Entry(
        "ingress.certificates", "retry", "Retry a failed ACME order"
    ),
    "ingress certificate upload": Entry("ingress.certificates", "upload", "Upload a certificate"),
    "ingress login": Entry("ingress.login", "login", "Set up login with an OIDC provider"),
    "ingress middleware apply": Entry("ingress.middleware", "apply", "Define named middleware"),
    "ingress middleware delete": Entry("ingress.middleware", "delete", "Delete named middleware"),
    "ingress middleware list": Entry("ingress.middleware", "list_", "List named middleware"),
    "ingress requests": Entry("ingress.traffic", "ingress_requests", "List or follow requests"),
    "ingress traffic": Entry(
        "ingress.traffic", "ingress_traffic", "Show errors and latency by path"
    ),
    "ingress routes": Entry("ingress.routes", "routes", "List ingress routes and their problems"),
    "kv delete": Entry("kv", "delete", "Delete a key or a tree of keys"),
    "kv export": Entry("kv", "export", "Export keys in Consul's format"),
    "kv get": Entry("kv", "get", "Print a key's value"),
    "kv import": Entry("kv", "import_", "Import keys in Consul's format"),
    "kv list": Entry("kv", "list_", "List keys"),
    "kv put": Entry("kv", "put", "Create or update a key"),
    "login": Entry("acl.login", "login", "Log in with an identity provider"),
    "mapreduce": Entry("mapreduce.command", "mapreduce", "Run a MapReduce job over a set of files"),
    "migrate-from": Entry(
        "migrate.command", "migrate_from", "Copy jobs and other objects from a Nomad cluster"
    ),
    "monitor": Entry("status", "monitor", "Stream an agent's logs"),
    "monitor export": Entry("monitor_export", "export", "Print an agent's log file"),
    "namespace apply": Entry("namespace", "apply", "Create or update a namespace"),
    "namespace delete": Entry("namespace", "delete", "Delete a namespace"),
    "namespace inspect": Entry("namespace", "inspect", "Print a namespace as JSON"),
    "namespace list": Entry("namespace", "list_", "List namespaces"),
    "namespace status": Entry("namespace", "status", "Show a namespace"),
    "network check": Entry("network.check", "check", "Check whether one task can reach another"),
    "network disable": Entry("network.cluster", "disable", "Disable the cluster network"),
    "network enable": Entry("network.cluster", "enable", "Enable or configure the cluster network"),
    "network exposure": Entry(
        "network.exposure", "exposure", "List the ports that are open outside the cluster"
    ),
    "network release": Entry("network.cluster", "release", "Free the subnets of removed nodes"),
    "network status": Entry("network.cluster", "status", "Show each node's subnet and tunnel"),
    "node cleanup": Entry(
        "node.cleanup", "cleanup", "Clean up after a stopped client on this host"
    ),
    "node config": Entry("node.config", "config", "Show or update a client's server list"),
    "node drain": Entry("node.commands", "drain", "Migrate all allocations off a node"),
    "node eligibility": Entry(
        "node.commands", "eligibility", "Enable or disable scheduling on a node"
    ),
    "node identity get": Entry("node.identity", "get", "Show a node's identity claims"),
    "node identity renew": Entry("node.identity", "renew", "Renew a node's identity"),
    "node intro create": Entry(
        "node.identity", "introduce", "Create an introduction token for a new node"
    ),
    "node lost": Entry("node.lost", "lost", "Replace the work of a failed node now"),
    "node meta apply": Entry("node.config", "apply", "Update a node's metadata"),
    "node meta read": Entry("node.config", "read", "Show a node's metadata"),
    "node pool apply": Entry("node.pool", "apply", "Create or update a node pool"),
    "node pool delete": Entry("node.pool", "delete", "Delete a node pool"),
    "node pool info": Entry("node.pool", "info", "Show a node pool"),
    "node pool init": Entry("node.pool", "init", "Create an example node pool specification"),
    "node pool jobs": Entry("node.pool", "jobs", "List the jobs in a node pool"),
    "node pool list": Entry("node.pool", "list_", "List node pools"),
    "node pool nodes": Entry("node.pool", "nodes", "List the nodes in a node pool"),
    "node pool scaling": Entry("node.pool", "scaling", "Show a node pool's autoscaling status"),
    "node revoke": Entry("trust", "revoke_node", "Lock a client or server out of the cluster"),
    "node status": Entry("node.status", "status", "List nodes or show a node's status"),
    "node usage": Entry("usage", "node_usage", "Show a node's usage history"),
    "operator api": Entry("operator.commands", "api", "Send a raw HTTP API request"),
    "operator autopilot get-config": Entry(
        "operator.commands", "autopilot", "Show the autopilot configuration"
    ),
    "operator autopilot set-config": Entry(
        "operator.raft", "set_autopilot", "Update the autopilot configuration"
    ),
    "operator autopilot health": Entry("operator.commands", "health", "Show server health"),
    "operator capacity": Entry(
        "operator.commands", "capacity", "Show cluster capacity and utilization"
    ),
    "operator debug": Entry("operator.debug", "debug", "Collect a debug archive"),
    "operator fault": Entry(
        "operator.fault", "fault", "Inject a temporary fault into a service or node"
    ),
    "operator fault list": Entry("operator.fault", "list_faults", "List active faults"),
    "operator fault stop": Entry("operator.fault", "stop", "Stop an active fault"),
    "operator gossip keyring generate": Entry(
        "operator.gossip", "generate", "Generate a gossip encryption key"
    ),
    "operator gossip keyring install": Entry("operator.gossip", "install", "Install a gossip key"),
    "operator gossip keyring list": Entry("operator.gossip", "list_", "List gossip keys"),
    "operator gossip keyring remove": Entry("operator.gossip", "remove", "Remove a gossip key"),
    "operator gossip keyring use": Entry("operator.gossip", "use", "Change the primary gossip key"),
    "operator loops": Entry(
        "operator.commands", "loops", "Show the status of the leader's control loops"
    ),
    "operator metrics": Entry("operator.commands", "metrics", "Print the agent's metrics"),
    "operator raft list-peers": Entry("operator.commands", "raft_peers", "List Raft peers"),
    "operator raft remove-peer": Entry(
        "operator.raft", "remove_peer", "Remove a server from the Raft configuration"
    ),
    "operator raft transfer-leadership": Entry(
        "operator.raft", "transfer", "Transfer leadership to another server"
    ),
    "operator root keyring list": Entry("operator.keyring", "list_", "List root keys"),
    "operator root keyring remove": Entry("operator.keyring", "remove", "Remove a root key"),
    "operator root keyring rotate": Entry("operator.keyring", "rotate", "Rotate the root key"),
    "operator snapshot inspect": Entry("operator.snapshot", "inspect", "Summarize a snapshot"),
    "operator snapshot key": Entry(
        "operator.snapshot", "key", "Save or replace the key of saved snapshots"
    ),
    "operator snapshot keygen": Entry(
        "operator.snapshot_verify", "keygen", "Create a backup encryption key"
    ),
    "operator snapshot redact": Entry(
        "operator.snapshot", "redact", "Remove key material from a snapshot"
    ),
    "operator snapshot restore": Entry(
        "operator.snapshot", "restore", "Restore cluster state from a snapshot"
    ),
    "operator snapshot save": Entry(
        "operator.snapshot", "save", "Save a snapshot of cluster state"
    ),
    "operator snapshot state": Entry("operator.snapshot", "state", "Print a snapshot as JSON"),
    "operator snapshot verify": Entry(
        "operator.snapshot_verify", "verify", "Test a snapshot on a scratch server"
    ),
    "operator scheduler get-config": Entry(
        "operator.commands", "scheduler", "Show the scheduler configuration"
    ),
    "operator scheduler set-config": Entry(
        "operator.commands", "set_scheduler", "Update the scheduler configuration"
    ),
    "plugin status": Entry("plugin", "status", "List CSI plugins or show a plugin's status"),
    "port-forward": Entry("port_forward", "port_forward", "Forward a local port to a service"),
    "postgres attach": Entry(
        "postgres.access", "attach", "Give jobs a database's URL and network access"
    ),
    "postgres backup": Entry("postgres.lifecycle", "backup", "Back up a database now"),
    "postgres backups": Entry(
        "postgres.status", "backups", "List backups and the periods that can be restored"
    ),
    "postgres ca": Entry("postgres.access", "ca", "Print a database's CA certificate"),
    "postgres config": Entry(
        "postgres.parameters", "config", "Show or set PostgreSQL's parameters"
    ),
    "postgres create": Entry("postgres.lifecycle", "create", "Start a PostgreSQL database"),
    "postgres delete": Entry(
        "postgres.lifecycle", "delete", "Remove a database's job, and optionally its data"
    ),
    "postgres detach": Entry("postgres.access", "detach", "Revoke jobs' access to a database"),
    "postgres dump": Entry("postgres.data", "dump", "Export a database with pg_dump"),
    "postgres extension": Entry(
        "postgres.data", "extension", "Create extensions, such as pgvector"
    ),
    "postgres import": Entry("postgres.data", "import_", "Import a dump or another job's database"),
    "postgres job": Entry("postgres.lifecycle", "job_", "Print a database's job file"),
    "postgres psql": Entry("postgres.data", "psql", "Run psql on a database's primary"),
    "postgres restart": Entry(
        "postgres.parameters", "restart", "Restart a database, replicas first"
    ),
    "postgres restore": Entry("postgres.lifecycle", "restore", "Create a database from a backup"),
    "postgres rotate": Entry("postgres.access", "rotate", "Rotate an application's password"),
    "postgres scale": Entry("postgres.lifecycle", "scale", "Set a database's number of members"),
    "postgres status": Entry(
        "postgres.status", "status", "Show databases, their members and backups"
    ),
    "postgres switchover": Entry("postgres.lifecycle", "switchover", "Make a replica the primary"),
    "postgres update": Entry(
        "postgres.lifecycle", "update", "Change a database's image, size or backups"
    ),
    "quota apply": Entry("quota", "apply", "Create or update a quota"),
    "quota delete": Entry("quota", "delete", "Delete a quota"),
    "quota init": Entry("quota", "init", "Create an example quota specification"),
    "quota inspect": Entry("quota", "inspect", "Print a quota and its usage as JSON"),
    "quota list": Entry("quota", "list_", "List quotas"),
    "quota status": Entry("quota", "status", "Show a quota's limits and usage"),
    "registry list": Entry("registry", "list_", "List the stored registry logins"),
    "registry login": Entry("registry", "login", "Store a login for pulling private images"),
    "registry logout": Entry("registry", "logout", "Delete a registry login"),
    "recommendation apply": Entry("recommendation", "apply", "Apply resource recommendations"),
    "recommendation dismiss": Entry("recommendation", "dismiss", "Dismiss recommendations"),
    "recommendation info": Entry("recommendation", "info", "Show a recommendation"),
    "recommendation list": Entry("recommendation", "list_", "List resource recommendations"),
    "scaling policy info": Entry("scaling", "info", "Show a scaling policy"),
    "scaling policy list": Entry("scaling", "list_", "List scaling policies"),
    "sentinel apply": Entry("sentinel", "apply", "Create or update a job admission policy"),
    "sentinel delete": Entry("sentinel", "delete", "Delete a job admission policy"),
    "sentinel list": Entry("sentinel", "list_", "List job admission policies"),
    "sentinel read": Entry("sentinel", "read", "Show a job admission policy"),
    "server force-leave": Entry(
        "status", "force_leave", "Force a failed server to leave the cluster"
    ),
    "server join": Entry("status", "join", "Join this server to other servers"),
    "server members": Entry("status", "members", "List servers"),
    "service delete": Entry("service", "delete", "Delete a stale service registration"),
    "service info": Entry("service", "info", "List a service's instances"),
    "service list": Entry("service", "list_", "List services"),
    "service usage": Entry("usage", "service_usage", "Show a service's traffic history"),
    "rebalance": Entry("rebalance", "rebalance", "Rebalance allocations across nodes"),
    "setup vault": Entry("setup", "vault", "Let tasks log in to an existing Vault"),
    "simulate change": Entry(
        "simulate_change", "change", "Preview the effect of a node or job change"
    ),
    "simulate nodes": Entry(
        "simulate", "nodes", "Register simulated nodes to load test the servers"
    ),
    "stack deploy": Entry("stack", "deploy", "Deploy or update a Compose stack"),
    "stack env list": Entry("stack_env", "list_", "List a stack's stored Compose variables"),
    "stack env set": Entry("stack_env", "set_", "Store Compose variables in the cluster"),
    "stack env unset": Entry("stack_env", "unset", "Remove stored Compose variables"),
    "stack exec": Entry("stack_services", "exec_", "Run a command in a running service"),
    "stack export": Entry("stack_export", "export", "Save a stack's data for Docker Compose"),
    "stack history": Entry("stack_releases", "history", "List a stack's releases"),
    "stack outdated": Entry(
        "stack_releases", "outdated", "List the services whose image tag has moved"
    ),
    "stack grant": Entry("stack_grants", "grant", "Grant a stack access to its hosts"),
    "stack grants": Entry("stack_grants", "list_", "List the grants of stacks"),
    "stack revoke": Entry("stack_grants", "revoke", "Revoke a stack's grants"),
    "stack logs": Entry("stack_services", "logs", "Show the logs of a stack's services"),
    "stack ls": Entry("stack", "list_", "List stacks"),
    "stack ps": Entry("stack", "ps", "List a stack's allocations"),
    "stack cp": Entry("stack_services", "cp", "Copy files into or out of a service"),
    "stack open": Entry("stack_services", "open_", "Open a service in your browser"),
    "stack plan": Entry("stack_plans", "plan", "Show what `up` would change, and any drift"),
    "stack apply": Entry("stack_plans", "apply", "Deploy exactly a saved plan"),
    "stack promote": Entry("stack_promotion", "promote", "Deploy a release to another environment"),
    "stack redeploy": Entry("up", "redeploy", "Deploy new variables or images without a checkout"),
    "stack requests": Entry("ingress.traffic", "stack_requests", "List or follow requests"),
    "stack traffic": Entry("ingress.traffic", "stack_traffic", "Show errors and latency by path"),
    "stack restart": Entry("stack_services", "restart", "Restart a stack's services"),
    "stack scale": Entry("stack_services", "scale", "Change the number of a service's instances"),
    "stack services": Entry("stack_services", "services", "List a stack's services"),
    "stack rm": Entry("stack", "rm", "Remove stacks"),
    "stack rollback": Entry(
        "stack_releases", "rollback", "Roll a stack back to an earlier release"
    ),
    "stack run": Entry("stack_run", "run", "Run a one-off command in a new container"),
    "status": Entry("status", "status", "List jobs or show any object by ID"),
    "system gc": Entry("status", "gc", "Run garbage collection"),
    "system reconcile summaries": Entry("status", "reconcile", "Recalculate job summaries"),
    "tls ca create": Entry("tls", "ca_create", "Create a certificate authority (CA)"),
    "tls ca info": Entry("tls", "ca_info", "Show a CA certificate"),
    "tls cert create": Entry("tls", "cert_create", "Issue a server, client, or CLI certificate"),
    "tls cert info": Entry("tls", "cert_info", "Show a certificate"),
    "ui": Entry("ui", "ui", "Open the web UI"),
    "env list": Entry("project", "env_list", "List the project's stored Compose variables"),
    "env set": Entry("project", "env_set", "Store the project's Compose variables"),
    "env unset": Entry("project", "env_unset", "Remove stored Compose variables"),
    "ps": Entry("project", "ps", "List the services of the project in this directory"),
    "cp": Entry("project", "cp", "Copy files into or out of a service"),
    "open": Entry("project", "open_", "Open the project in your browser, without a domain"),
    "outdated": Entry(
        "project", "outdated", "List the project's services whose image tag has moved"
    ),
    "redeploy": Entry("project", "redeploy", "Deploy new variables or images, but not local edits"),
    "requests": Entry("project", "requests", "List or follow the project's requests"),
    "traffic": Entry("project", "traffic", "Show the project's request rate, errors and latency"),
    "restart": Entry("project", "restart", "Restart the project's services"),
    "rollback": Entry("project", "rollback", "Return the project to an earlier release"),
    "runs cancel": Entry("runs", "cancel", "Cancel a run, or all of a job's runs"),
    "runs delete": Entry("runs", "delete", "Delete finished runs and their files"),
    "runs list": Entry("runs", "list_", "List a batch job's runs"),
    "runs retry": Entry("runs", "retry", "Retry a run's failed instances"),
    "runs status": Entry("runs", "status", "Show a run, wait for it, or download its outputs"),
    "runs stdout": Entry("runs", "stdout", "Print or follow a run's stdout"),
    "scale": Entry("project", "scale", "Change the number of a service's instances"),
    "up": Entry("up", "up", "Build and deploy the application in the current directory"),
    "top": Entry("top.commands", "top", "Show live CPU and memory usage"),
    "var get": Entry("variable", "get", "Show a variable"),
    "var init": Entry("variable", "init", "Create an example variable specification"),
    "var list": Entry("variable", "list_", "List variables"),
    "var lock": Entry("variable_lock", "lock", "Run a command while holding a variable's lock"),
    "var purge": Entry("variable", "purge", "Permanently delete a variable"),
    "var put": Entry("variable", "put", "Create a variable, or replace all of its items"),
    "var set": Entry("variable_items", "set_", "Set items in a variable"),
    "var unset": Entry("variable_items", "unset", "Remove items from a variable"),
    "version": Entry("status", "version", "Print the version"),
    "volume backup create": Entry("volume_backup", "create", "Back up a host volume"),
    "volume backup delete": Entry("volume_backup", "delete", "Delete a host volume's backup"),
    "volume backup list": Entry("volume_backup", "list_backups", "List a host volume's backups"),
    "volume backup restore": Entry("volume_backup", "restore", "Restore a host volume's backup"),
    "volume backup schedule": Entry(
        "volume_backup", "schedule", "Schedule a host volume's backups"
    ),
    "volume cancel": Entry("volume_backup", "cancel", "Cancel a backup, restore or move"),
    "volume claim delete": Entry("volume", "claim_delete", "Delete a task group's volume claim"),
    "volume claim list": Entry("volume", "claim_list", "List task group volume claims"),
    "volume copy delete": Entry("volume_recovery", "delete_copy", "Delete a set-aside copy"),
    "volume copy list": Entry("volume_recovery", "list_copies", "List set-aside volume copies"),
    "volume copy restore": Entry("volume_backup", "restore_copy", "Bring back a set-aside copy"),
    "volume create": Entry("volume", "create", "Create a host volume or a CSI volume"),
    "volume delete": Entry("volume", "delete", "Delete a volume"),
    "volume deregister": Entry("csi_volume", "deregister", "Remove a CSI volume and keep its data"),
    "volume detach": Entry("csi_volume", "detach", "Detach a CSI volume from a node"),
    "volume init": Entry("volume", "init", "Create an example volume specification"),
    "volume move": Entry("volume_backup", "move", "Move a host volume to another node"),
    "volume recover": Entry("volume_recovery", "recover", "Recover a lost node's host volume"),
    "volume register": Entry("volume", "register", "Register existing storage as a volume"),
    "volume replica disable": Entry("volume_replica", "disable", "Delete a volume's replica"),
    "volume replica enable": Entry("volume_replica", "enable", "Keep a copy on another node"),
    "volume replica list": Entry(
        "volume_replica", "list_generations", "List a replica's generations"
    ),
    "volume replica restore": Entry(
        "volume_replica", "restore", "Go back to an earlier generation"
    ),
    "volume resolve": Entry("volume_resolve", "resolve", "Choose the data of an outdated volume"),
    "volume snapshot create": Entry("csi_snapshot", "snapshot_create", "Snapshot a CSI volume"),
    "volume snapshot delete": Entry("csi_snapshot", "snapshot_delete", "Delete a CSI snapshot"),
    "volume snapshot list": Entry("csi_snapshot", "snapshot_list", "List CSI snapshots"),
    "volume status": Entry("volume", "status", "List volumes or show a volume's status"),
    "waste": Entry("waste", "waste", "Compare reserved and used resources"),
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
    "stack up": "stack deploy",
    "job list": "job status",
}


def find(line: list[str]) -> tuple[str, list[str]]:
    """Return the longest command that the line starts with and its arguments, or ("", line) if none matches."""
    if line[:1] == ["init"] and _makes_cluster(line[1:]):
        return "cluster init", line[1:]
    for length in range(min(4, len(line)), 0, -1):
        name = " ".join(line[:length])
        name = ALIASES.get(name, name)
        if name in ("alerts channel", "alerts silence"):
            break  # These are groups, not `alerts` with an argument.
        if name in COMMANDS:
            return name, line[length:]
    return "", line


def _makes_cluster(rest: list[str]) -> bool:
    """Return whether `init` means `cluster init`. Without -server, it is Nomad's alias for `job init`."""
    return any(word.lstrip("-").partition("=")[0] == "server" for word in rest if word[:1] == "-")
