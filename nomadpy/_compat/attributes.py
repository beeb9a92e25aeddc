"""Keep functions and classes available where a release had them, if their module still exists.

modules.py covers modules that have moved. Each module listed here calls `keep_former_attributes`.
"""

import warnings
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType

from nomadpy._compat import keep_former_attributes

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
    "server.leader.duties": {"server.liveness.missed_heartbeats": "status_when_silent"},
    "server.login.binding": {"server.login.binding": "selector_fault=selector_error"},
    "server.login.method_rules": {
        "server.login.method_rules": "method_faults=method_errors rule_faults=rule_errors"
    },
}
"""For each module, the modules that have its former attributes now, each as NAME or OLD=NEW. Relative to `nomadpy`."""
_ROUTES = "nomadpy.api.routes."


class FormerAttributes:
    """An import finder for the modules in FORMER that no longer exist."""

    @staticmethod
    def find_spec(name: str, path: object, _target: object = None) -> ModuleSpec | None:  # noqa: ARG004
        if not name.startswith("nomadpy.") or name.removeprefix("nomadpy.") not in FORMER:
            return None
        # A package, because its former submodules can be imported too.
        return ModuleSpec(name, _EmptyLoader(), is_package=True)


class _EmptyLoader(Loader):
    def exec_module(self, module: ModuleType) -> None:
        keep_former_attributes(module.__name__)


def resolve(module: str, name: str) -> object:
    """Return a former attribute, with a warning. Raises AttributeError."""
    for target, names in FORMER.get(module.removeprefix("nomadpy."), {}).items():
        for old, _, new in (pair.partition("=") for pair in names.split()):
            if old == name:
                path = f"nomadpy.{target}"
                _warn(f"{module}.{name} has moved to {path}.{new or old}")
                return getattr(import_module(path), new or old)
    if module.startswith(_ROUTES) and not name.startswith("_"):
        handlers = import_module("nomadpy._compat.route_handlers")
        if route := handlers.find_former_route(module, name):
            _warn(f"{module}.{name} is now the handler of {route.path} in {module}.ROUTES")
            return route.handler
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _warn(message: str) -> None:
    warnings.warn(message, DeprecationWarning, stacklevel=4)
