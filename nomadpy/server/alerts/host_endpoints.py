"""Hosts.*: record the restarts that agents announce, and compare the hosts' reports."""

from collections.abc import Mapping

from msgspec.structs import replace

from nomadpy.feature_state.alerts import (
    restart_command,
)
from nomadpy.models import calls
from nomadpy.models.cluster.alerts import AGENT_RESTART, RESTART, RebootReport
from nomadpy.models.cluster.hosts import HostAgent, HostSurvey, SettingDifference
from nomadpy.models.cluster.restarts import (
    AGENT_RESTART_GRACE_S,
    REBOOT_GRACE_S,
    SETTLE_S,
    AnnouncedRestart,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import alerts as methods
from nomadpy.runtime.errors import ConflictError
from nomadpy.runtime.units import SECOND
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.alerts.host_poller import HostPoller
from nomadpy.server.cluster.trust.agents import agents_of, servers_of
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.problems import HostState, digest
from nomadpy.state.tables import restarts


class HostEndpoints:
    """RPC handlers."""

    def __init__(self, services: Services, poller: HostPoller) -> None:
        self._core, self._members, self._poller = services.core, services.members, poller
        services.router.register(methods.SURVEY_HOSTS, self.survey)
        services.router.register(methods.NODE_REBOOT, self.node_reboot)
        services.router.register(methods.SERVER_REBOOT, self.server_reboot)

    async def survey(self, _: CallContext, _request: calls.Read) -> Answer:
        """Report which hosts need a reboot, and on which settings they disagree."""
        hosts = await self._poller.latest()
        agents = agents_of(self._core.snapshot(), servers_of(self._members))
        checked = {name for name, host in hosts.items() if host.report.settings}
        reasons = {name: hosts[name].report.reboot_reason for name in sorted(checked)}
        survey = HostSurvey(
            agents=[HostAgent(id=a.id, name=a.name, role=a.role, online=a.online) for a in agents],
            need_reboot={name: reason for name, reason in reasons.items() if reason},
            unreserved={
                name: reason
                for name in sorted(checked)
                if (reason := hosts[name].report.unreserved_reason)
            },
            differences=differences(hosts),
            unchecked=sorted({agent.name for agent in agents if agent.online} - checked),
        )
        return written(survey, self._core.snapshot().index)

    async def node_reboot(self, _: CallContext, report: RebootReport) -> calls.IndexReply:
        """Start or shorten the calling client's grace period."""
        node = known_node(self._core.snapshot(), report.node_id, report.secret_id)
        return await self._record(node.id, node.name, report)

    async def server_reboot(self, _: CallContext, report: RebootReport) -> calls.IndexReply:
        """Start or shorten a server's grace period."""
        return await self._record(report.server_name, report.server_name, report)

    async def _record(self, owner: str, name: str, report: RebootReport) -> calls.IndexReply:
        """A period is never extended, so a host that keeps rebooting raises an alert."""
        state, now_ns = self._core.snapshot(), self._core.clock.now_ns()
        restart_id, restart = digest(RESTART, owner)[:8], None
        stored = next(
            (row for row in restarts.current(state, now_ns) if row.id == restart_id), None
        )
        # A reboot supersedes an agent restart.
        is_new = stored is None or (stored.keeps_tasks and not report.keeps_tasks)
        if stored and report.is_back:
            settle_s = 0 if stored.keeps_tasks else SETTLE_S
            restart = replace(stored, end_time=min(stored.end_time, now_ns + settle_s * SECOND))
        elif is_new and not report.is_back:
            # Leave room for the operators' own announcements.
            if len(restarts.restarting_hosts(state, now_ns)) >= restarts.MAX_RESTARTS // 2:
                raise ConflictError("too many hosts are restarting at the same time")
            grace_s = AGENT_RESTART_GRACE_S if report.keeps_tasks else REBOOT_GRACE_S
            restart = AnnouncedRestart(
                id=restart_id,
                host=name,
                end_time=now_ns + grace_s * SECOND,
                keeps_tasks=report.keeps_tasks,
                comment=AGENT_RESTART if report.keeps_tasks else "The host announced a reboot",
            )
        if restart:
            await self._core.propose(restart_command(state, restart))
        return calls.IndexReply(index=self._core.snapshot().index)


def differences(hosts: Mapping[str, HostState]) -> list[SettingDifference]:
    """Compare each setting among the hosts of its scope. A host whose version lacks the setting is left out."""
    by_setting: dict[tuple[str, str], dict[str, list[str]]] = {}
    for name, host in sorted(hosts.items()):
        for scope, settings in host.report.settings.items():
            for setting, value in settings.items():
                by_setting.setdefault((setting, scope), {}).setdefault(value, []).append(name)
    return [
        SettingDifference(setting=setting, groups=sorted(groups.values(), key=len, reverse=True))
        for (setting, _), groups in sorted(by_setting.items())
        if len(groups) > 1
    ]
