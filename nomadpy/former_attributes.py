"""Keep functions and classes available where a release had them, if their module still exists.

former_names.py covers modules that have moved. Every process imports this one, so keep its imports small.
"""

from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType

FORMER = {
    "agent.devices.wire": {"agent.devices.wire": "fault=problem"},
    "agent.drivers.docker": {"agent.drivers.docker.driver": "DockerDriver"},
    "agent.drivers.raw_exec": {"agent.drivers.supervised": "signal_number"},
    "agent.proxy.messages": {"agent.proxy.messages": "Fault=ListenerError"},
    "agent.runner.alloc_runner": {"runtime.event_loop.notifier": "Pulse=ChangeNotifier"},
    "agent.runner.context": {"agent.hooks.base": "SetupError"},
    "cli.alloc": {"cli.commands.alloc.commands": "status stop restart signal stats one_task"},
    "cli.files.driver_fields": {
        "agent.task_checks": "schema_of",
        "cli.files.driver_fields": "config_faults=config_errors",
    },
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
        "daemon.gauges.fsm_timing": "MeasuredStateMachine",
        "daemon.gauges.collect": "HostFigures RuntimeGauges ServerGauges ClientGauges",
    },
    "fsm.commands": {"fsm.codec": "encode_entry EntryCodec unknown_tag decode_entry"},
    "jobspec.availability": {"jobspec.availability": "availability_faults=availability_errors"},
    "jobspec.dependencies": {
        "jobspec.dependencies": "dependency_faults=dependency_errors cycle_fault=cycle_error"
    },
    "jobspec.multiregion": {"jobspec.multiregion": "multiregion_faults=multiregion_errors"},
    "raft.node": {"raft.main_loop": "exit_process"},
    "rpc.methods": {"rpc.method": "Method"},
    "scheduler.dependencies": {"scheduler.dependencies": "Standing=DependencyStatus"},
    "scheduler.explain": {"scheduler.explain.obstacles": "drivers_of explain_job"},
    "scheduler.placement": {"scheduler.placement.group_placer": "Choice GroupPlacer"},
    "server.endpoints.namespaces": {"server.endpoints.namespaces": "faults_of=errors_of"},
    "server.endpoints.nodes": {"server.endpoints.node_agents": "NodeAgents"},
    "server.endpoints.quotas": {"server.endpoints.quotas": "faults_of=errors_of"},
    "server.endpoints.variables": {"server.endpoints.variables": "path_fault=path_error"},
    "server.leader.duties": {"server.leader.nodes.missed_heartbeats": "status_when_silent"},
    "server.login.binding": {"server.login.binding": "selector_fault=selector_error"},
    "server.login.method_rules": {
        "server.login.method_rules": "method_faults=method_errors rule_faults=rule_errors"
    },
}
"""For each module, the modules that have its former attributes now, each as NAME or OLD=NEW. Relative to `nomadpy`."""
_ROUTES = "nomadpy.api.routes."


class FormerAttributes:
    """An import finder that gives the modules in FORMER and the route modules a `__getattr__`."""

    @staticmethod
    def find_spec(name: str, path: object, _target: object = None) -> ModuleSpec | None:
        is_listed = name.startswith("nomadpy.") and name.removeprefix("nomadpy.") in FORMER
        if not is_listed and not name.startswith(_ROUTES):
            return None
        spec = PathFinder.find_spec(name, path)  # type: ignore[arg-type]
        if spec is None or spec.loader is None:
            if not is_listed:
                return None
            # Only the former names of its submodules are left.
            spec = ModuleSpec(name, None, is_package=True)
        spec.loader = _Loader(spec.loader)  # type: ignore[assignment]
        return spec


class _Loader:
    """Wraps a module's real loader, or None for an empty package."""

    def __init__(self, real: object) -> None:
        self._real = real

    def __getattr__(self, name: str) -> object:
        return getattr(self._real, name)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = ModuleType(spec.name)
        vars(module)["__getattr__"] = lambda name: _resolve(spec.name, name)
        return module

    def exec_module(self, module: ModuleType) -> None:
        if self._real is not None:
            self._real.exec_module(module)  # type: ignore[attr-defined]


def _resolve(module: str, name: str) -> object:
    for target, names in FORMER.get(module.removeprefix("nomadpy."), {}).items():
        for old, _, new in (one.partition("=") for one in names.split()):
            if old == name:
                path = f"nomadpy.{target}"
                _warn(f"{module}.{name} has moved to {path}.{new or old}")
                return getattr(import_module(path), new or old)
    if module.startswith(_ROUTES) and not name.startswith("_"):
        handlers = import_module("nomadpy.api.former_handlers")
        if route := handlers.find_former_route(module, name):
            _warn(f"{module}.{name} is now the handler of {route.path} in {module}.ROUTES")
            return route.handler
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _warn(message: str) -> None:
    import warnings

    warnings.warn(message, DeprecationWarning, stacklevel=4)
