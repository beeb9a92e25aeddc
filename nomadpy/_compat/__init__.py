"""Keep the Python names of earlier releases working, through one import hook that `nomadpy` installs.

No other module refers to this package. Every process loads this file, so it imports nothing until it is needed, and the rest of
the package loads only when a program uses a former name.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType
    from typing import Any

FORMER = {
    "migration.kinds": {"migration.access": "AuthMethods Tokens"},
    "models.jobs.preview": {"models.stacks.variables": "MARKER_PREFIX"},
    "models.jobs.stack_meta": {"models.stacks.variables": "RECORD_PREFIX KEPT_IMAGES_ITEM"},
    "cli.commands.trust": {
        "api_client.monitoring.ca_rotation": "ROTATION POLL_S MAX_FAILED_POLLS NAMED_AGENTS"
    },
    "provisioning.host.survey": {"provisioning.host.firewall": "open_firewall=change"},
    "server.applications.releases.evidence": {
        "server.applications.releases.baseline": "BASELINE_S with_baseline"
    },
    "stacks.rollout": {"models.stacks.verdict": "SETTLE_S"},
    "stacks.history": {"models.stacks.history": "MAX_RELEASES add_release abandon_after"},
    "stacks.record": {
        "models.stacks.history": "SUBMITTED DEPLOYED FAILED ROLLED_BACK JobRelease drop_oldest_release kept_images",
        "models.stacks.variables": "restore_key",
    },
    "agent.alloc_sync": {"models.allocations.lease": "stop_after_s"},
    "agent.devices.wire": {"agent.devices.wire": "fault=problem"},
    "agent.drivers.docker": {"agent.drivers.docker.driver": "DockerDriver"},
    "agent.drivers.raw_exec": {"agent.drivers.supervised": "signal_number"},
    "agent.ingress.requests.grouping": {
        "models.network.request_paths": "MAX_SEGMENTS MAX_GROUP path_group"
    },
    "agent.proxy.messages": {"agent.proxy.messages": "Fault=ListenerError"},
    "agent.runner.alloc_runner": {"runtime.event_loop.notifier": "Pulse=ChangeNotifier"},
    "agent.runner.context": {"agent.hooks.base": "SetupError"},
    "api_client.client": {"api_client.client": "Answered=Response"},
    "api_client.monitoring.retrying_reads": {
        "api_client.monitoring.retrying_reads": "SteadyReader=RetryingReader"
    },
    "api_client.settings": {"api_client.settings": "proposed=format_command"},
    "importers.compose.extensions": {"importers.compose.runs": "SCHEDULE add_schedule"},
    "cli.alloc": {"cli.commands.alloc.commands": "status stop restart signal stats one_task"},
    "cli.commands.chaos": {
        "faults.chaos.summary": "judged UNWELL NOT_INJECTED",
        "cli.commands.chaos_options": "AFTER_LAST_S RANDOM_S LONGEST_WORKLOAD_S MAX_RATE MAX_COMMAND MAX_SEED",
        "resilience.preparation": "MAX_REQUESTS MAX_PROBES",
    },
    "cli.commands.cluster.address_steps": {"_compat.host_commands": "change_address"},
    "cli.commands.cluster.adoption": {
        "provisioning.local.adoption": "adopt",
        "_compat.host_commands": "describe_adoption",
    },
    "cli.commands.cluster.features": {"_compat.host_commands": "enable_acme report_network"},
    "cli.commands.cluster.init_steps": {
        "provisioning.local.init_steps": "AUTHORITY_DAYS CERTIFICATE_DAYS initial_ranges update_admin_address",
        "_compat.host_commands": "found",
    },
    "cli.commands.cluster.join_steps": {
        "provisioning.local.join_steps": "RECONNECT_S",
        "_compat.host_commands": "enter",
    },
    "cli.commands.cluster.membership": {
        "provisioning.local.membership": "FatalError Member PAUSE_S START_S how_it_runs member raft_dir start wait_for_leader wait_until",
        "_compat.host_commands": "say_already_member",
    },
    "cli.commands.cluster.plan": {
        "_compat.host_commands": "Plan warn_of_ignored_flags",
        "provisioning.local.plan": "as_configured",
    },
    "cli.commands.cluster.preflight": {"_compat.host_commands": "preflight"},
    "cli.commands.cluster.remote.address": {
        "cli.commands.cluster.remote.run": "change_host_address"
    },
    "cli.commands.cluster.remote.hosts": {
        "_compat.host_commands": "Connections Host Json api load_bundle maintenance_lock",
        "provisioning.remote.operation": "MAINTENANCE_LOCK lasting_problem",
        "cli.commands.cluster.remote.terminal": "confirm timeout_of",
        "provisioning.remote.hosts": "in_parallel",
    },
    "cli.commands.cluster.remote.network_check": {"_compat.host_commands": "NetworkCheck"},
    "cli.commands.cluster.remote.outside": {
        "_compat.host_commands": "report_shared_contexts",
        "provisioning.remote.outside": "serves_sites",
    },
    "cli.commands.cluster.remote.reboot": {"cli.commands.cluster.remote.run": "reboot_hosts"},
    "cli.commands.cluster.remote.remove": {
        "provisioning.remote.saved_contexts": "move_context",
        "cli.commands.cluster.remote.run": "remove_host",
    },
    "cli.commands.cluster.remote.replace": {"cli.commands.cluster.remote.run": "replace_host"},
    "cli.commands.cluster.remote.servers": {
        "_compat.host_commands": "server_health",
        "provisioning.remote.servers": "step_down unhealthy_servers",
    },
    "cli.commands.cluster.remote.setup": {
        "_compat.host_commands": "Addition join_hosts open_new_hosts plan_host prepare_host save_context wait_for_voters warn_of_overrides",
        "provisioning.remote.setup": "Joining",
        "cli.commands.cluster.remote.run": "add_hosts create_cluster",
        "provisioning.remote.saved_contexts": "routed_to",
    },
    "cli.commands.cluster.remote.upgrade": {"cli.commands.cluster.remote.run": "upgrade_hosts"},
    "cli.commands.cluster.restoring": {"_compat.host_commands": "Backup"},
    "cli.commands.node.drain_volumes": {
        "_compat.host_commands": "move_volumes",
        "api_client.monitoring.volume_operations": "volumes_on",
    },
    "cli.commands.operator.snapshot_source": {"local.snapshots": "SnapshotSource"},
    "cli.commands.postgres.members": {"_compat.host_commands": "member_runner"},
    "provisioning.operations.reboot": {"provisioning.remote.quorum": "missing_servers"},
    "restore.hosts": {"provisioning.profile": "profile_of"},
    "cli.core.hints": {"api_client.settings": "proposed=format_command"},
    "cli.files.volume_spec": {"cli.files.spec_values": "size_in_bytes"},
    "cli.job": {"cli.commands.job.commands": "run stop scale revert evaluate"},
    "cli.main": {"cli.registry": "Entry"},
    "cli.node": {"cli.commands.node.commands": "eligibility drain"},
    "cli.operator": {
        "cli.commands.operator.commands": "raft_peers autopilot health scheduler set_scheduler metrics api"
    },
    "config.audit": {"config.audit": "audit_faults=audit_errors"},
    "config.autoscaler": {"config.autoscaler": "autoscaler_faults=autoscaler_errors"},
    "config.devices": {"config.devices": "device_faults=device_errors plugin_faults=plugin_errors"},
    "config.keyring": {"config.keyring": "keyring_faults=keyring_errors"},
    "config.read": {"config.read": "Said=ParsedSettings read_document=read_settings"},
    "daemon.free_memory": {"runtime.libc": "trim=malloc_trim"},
    "daemon.gauges": {
        "server.kernel.fsm_timing": "MeasuredStateMachine",
        "daemon.gauges.collect": "HostFigures RuntimeGauges ServerGauges ClientGauges",
    },
    "daemon.settings": {
        "daemon.setup.client_settings": "agent_config fingerprint_config network_settings template_settings"
    },
    "faults.chaos.probe": {"faults.chaos.probe": "ask=send_probe"},
    "fsm.commands": {"fsm.codec": "encode_entry EntryCodec unknown_tag decode_entry"},
    "jobspec.availability": {"jobspec.availability": "availability_faults=availability_errors"},
    "jobspec.dependencies": {
        "jobspec.dependencies": "dependency_faults=dependency_errors cycle_fault=cycle_error"
    },
    "jobspec.multiregion": {"jobspec.multiregion": "multiregion_faults=multiregion_errors"},
    "local.image_archive": {"agent.images.saved": "MAX_MEMBERS decompressed measure"},
    "raft.node": {"raft.main_loop": "exit_process"},
    "rpc.methods": {"rpc.method": "Method"},
    "scheduler.dependencies": {"scheduler.dependencies": "Standing=DependencyStatus"},
    "scheduler.explain": {"scheduler.explain.obstacles": "drivers_of explain_job"},
    "scheduler.placement": {"scheduler.placement.group_placer": "Choice GroupPlacer"},
    "server.alerts.job_checks": {"server.alerts.request_checks": "MIN_ERROR_RATIO ingress_errors"},
    "server.observability.usage.endpoints": {
        "server.observability.usage.fan_out": "CONCURRENCY NODE_TIMEOUT_S QUERY_TIMEOUT_S"
    },
    "server.organizations.login.binding": {
        "server.organizations.login.binding": "selector_fault=selector_error"
    },
    "server.organizations.login.method_rules": {
        "server.organizations.login.method_rules": "method_faults=method_errors rule_faults=rule_errors"
    },
    "server.cluster.nodes.endpoints": {"server.access.identity.node_secrets": "known_node"},
    "server.organizations.login.providers": {
        "server.kernel.web": "IDENTITY_PROVIDER WebReply no_web"
    },
    "server.kernel.leader.clock_watch": {
        "server.applications.backups.clock_repair": "BACKUP_TABLES"
    },
    "server.server": {"server.core_server": "RaftServer"},
    "server.workloads.runs.writes": {"server.workloads.jobs.child_admission": "MAX_META_BYTES"},
    "agent.hooks.order": {"_compat.standard_hooks": "standard_hooks"},
    "agent.agent": {
        "agent.core_agent": "MAX_SHUTDOWN_DELAY_S DISK_OPTION CHECKS_ALLOWED ADDRESS_ATTRIBUTE"
    },
}
"""For each module, the modules that have its former attributes now, each as NAME or OLD=NEW. Relative to `nomadpy`."""

KEYWORDS = {
    "agent.host_volume_plugins": {
        "MkdirPlugin.create": {"anew": "is_new"},
        "ExternalPlugin.create": {"anew": "is_new"},
    },
    "api_client.errors": {"CliError.__init__": {"away": "unreachable"}},
    "chaos.keeping": {"GuardianClient.__init__": {"tell": "on_event"}},
    "chaos.pictures": {"Axis.bar": {"told": "tooltip"}},
    "hcl.faults": {
        "NamedText.brief": {"fault": "problem"},
        "NamedText.shown": {"fault": "problem"},
    },
    "importers.model": {"Port.map_from": {"said": "source_field"}},
    "jobspec.faults": {"format_errors": {"faults": "problems"}, "nested": {"faults": "problems"}},
    "pki.join_token": {"encode": {"said": "contents"}},
    "scheduler.scaling.policy": {"read_duration": {"faults": "problems"}},
}
"""For each current or former module, its functions' renamed parameters."""

GROUPED = {
    "agent.agent": {"Agent.__init__": {"extensions": "Extensions", "overrides": "Overrides"}}
}
"""For each module, its functions' struct parameters whose fields were parameters of their own."""

MEMBERS = {
    "agent.access": {"TokenCheck.hear": "set_enabled"},
    "agent.agent": {"Agent.say": "publish_attributes"},
    "agent.dns.forward": {"Forwarder.ask": "request"},
    "agent.drivers.docker.image.images": {"Images.have": "ensure"},
    "agent.node.registration": {"Registration.look": "fingerprint_host"},
    "agent.proxy.controller.client": {"ProxyClient.ask": "request"},
    "api_client.client": {"Client.ask": "request"},
    "api_client.errors": {"CliError.away": "unreachable"},
    "chaos.history": {"Call.told": "describe"},
    "hcl.faults": {"DiagnosticError.fault": "problem", "HclError.faults": "problems"},
    "server.kernel.problems": {"Condition.found": "problem"},
    "simulator.cluster": {"SimCluster.ask": "request"},
    "workers.pool": {"WorkerPool.ask": "request"},
}
"""For each current or former module, the current names of its classes' methods and attributes."""

DERIVED = {
    "server.kernel.endpoint_base": {"Services": "health"},
    "server.kernel.leader.duties": {
        "Duties": "allocator applier autoscaler blocked broker garbage health health_recorder heartbeats keys locks session_timers sessions traffic workers"
    },
}
"""For each module, its classes' former attributes, which server_parts.py computes."""

SUPPLIED = {
    "server.admission": {"admit": "rules"},
    "server.endpoints.variables": {"check": "checks"},
    "server.health.assess": {"assess": "checks"},
    "server.job_admission.admission": {"admit": "rules"},
    "server.variables.endpoints": {"check": "checks"},
}
"""For each former module, its functions' new parameters that default to the released features (server_parts.py)."""
_EXTENDED = {*FORMER, *KEYWORDS, *GROUPED, *MEMBERS, *DERIVED}


class FormerNames:
    """An import finder that serves former modules, and adds former names to the modules that had them."""

    @classmethod
    def find_spec(
        cls, name: str, path: "Sequence[str] | None", _target: object = None
    ) -> "ModuleSpec | None":
        package, _, key = name.partition(".")
        spec: ModuleSpec | None
        if package == "agent" and "nomadpy.agent.drivers.third_party" in sys.modules:
            spec = _load("agent_package").AgentAlias().find_spec(name, path)
        elif package != "nomadpy" or not key:
            spec = None
        elif (spec := cls.find_current(name, path)) is None or spec.origin is None:
            # In an updated checkout, a former package leaves a directory that has only bytecode.
            spec = _load("modules").find_former_module(name) or spec
        elif key in _EXTENDED or key.startswith("api.routes."):
            # Only these get a `__getattr__`, which slows down every attribute lookup on a module.
            _extend_after_loading(spec.loader)
        return spec

    @classmethod
    def find_current(cls, name: str, path: "Sequence[str] | None") -> "ModuleSpec | None":
        """Return what the other finders have under this name."""
        parent = name.rpartition(".")[0]
        if getattr(sys.modules.get(parent), "__name__", parent) != parent:
            return None  # The package is an alias, and its modules must not be loaded twice.
        for finder in sys.meta_path:
            if (
                finder is not cls
                and hasattr(finder, "find_spec")
                and (spec := finder.find_spec(name, path))
            ):
                return spec
        return None


def _load(module: str) -> "Any":
    return __import__(module, globals(), level=1)


def _extend_after_loading(loader: "Any") -> None:
    execute = loader.exec_module

    def exec_module(module: "ModuleType") -> None:
        vars(loader).pop("exec_module", None)
        execute(module)
        keep_former_attributes(module.__name__)
        adapt(module.__name__, module)

    loader.exec_module = exec_module


def keep_former_attributes(module: str) -> None:
    """Let a module resolve the names that FORMER or route_handlers.tsv list for it."""
    namespace = vars(sys.modules[module])

    def resolve(name: str) -> object:
        # `from package import submodule` probes for the attribute before it imports.
        if name.startswith("_") or FormerNames.find_current(
            f"{module}.{name}", namespace.get("__path__", [])
        ):
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return _load("attributes").resolve(module, name)

    namespace["__getattr__"] = resolve


def adapt(former_name: str, module: "ModuleType") -> None:
    """Apply the tables above, other than FORMER, to `module`. Its current names keep working."""
    key = former_name.removeprefix("nomadpy.")
    for path, renamed in KEYWORDS.get(key, {}).items():
        owner, name = _locate(module, path)
        setattr(owner, name, _with_keywords(getattr(owner, name), renamed))
    for path, groups in GROUPED.get(key, {}).items():
        owner, name = _locate(module, path)
        for parameter, struct in groups.items():
            setattr(
                owner, name, _ungrouped(getattr(owner, name), parameter, getattr(module, struct))
            )
    for path, current in MEMBERS.get(key, {}).items():
        owner, name = _locate(module, path)
        setattr(owner, name, getattr(owner, current, None) or _alias(current))
    for class_name, names in DERIVED.get(key, {}).items():
        for name in names.split():
            setattr(getattr(module, class_name), name, _derived(f"{class_name}.{name}"))
    for name, parameter in SUPPLIED.get(key, {}).items():
        setattr(module, name, _supplied(getattr(module, name), parameter))


def _derived(path: str) -> property:
    return property(lambda self: _load("server_parts").ATTRIBUTES[path](self))


def _supplied(function: "Any", parameter: str) -> object:
    import functools
    import inspect

    signature = inspect.signature(function)

    @functools.wraps(function)
    def call(*args: object, **keywords: object) -> object:
        if parameter not in signature.bind_partial(*args, **keywords).arguments:
            keywords[parameter] = _load("server_parts").ARGUMENTS[
                f"{function.__name__}.{parameter}"
            ]
        return function(*args, **keywords)

    parameters = dict(signature.parameters)
    parameters[parameter] = parameters[parameter].replace(default=None)
    vars(call)["__signature__"] = signature.replace(parameters=parameters.values())  # type: ignore[arg-type]
    return call


def _alias(name: str) -> property:
    return property(
        lambda self: getattr(self, name), lambda self, value: setattr(self, name, value)
    )


def _locate(module: "ModuleType", path: str) -> tuple[object, str]:
    owner, _, name = path.rpartition(".")
    return getattr(module, owner) if owner else module, name


def _ungrouped(function: "Any", parameter: str, struct: "Any") -> object:
    import functools
    import inspect

    @functools.wraps(function)
    def call(*args: object, **keywords: object) -> object:
        fields = {name: keywords.pop(name) for name in struct.__struct_fields__ if name in keywords}
        return function(*args, **keywords, **({parameter: struct(**fields)} if fields else {}))

    own, added = (inspect.signature(each).parameters.values() for each in (function, struct))
    vars(call)["__signature__"] = inspect.Signature([*own, *added])
    return call


def _with_keywords(function: "Any", renamed: dict[str, str]) -> object:
    import functools

    def call(*args: object, **keywords: object) -> "Any":
        translated = {renamed.get(name, name): value for name, value in keywords.items()}
        if len(translated) < len(keywords):
            raise TypeError("an argument was passed under both its former and its current name")
        return function(*args, **translated)

    async def call_async(*args: object, **keywords: object) -> object:
        return await call(*args, **keywords)

    # This is inspect.CO_COROUTINE, but inspect is slow to import.
    is_async = function.__code__.co_flags & 0x80
    wrapper = functools.wraps(function)(call_async if is_async else call)
    vars(wrapper)["former_keywords"] = tuple(renamed)  # Its signature does not show them.
    return wrapper
