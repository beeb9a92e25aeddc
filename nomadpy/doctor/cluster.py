"""Check a running cluster through its HTTP API."""

import email.utils
import json
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from nomadpy.doctor import exposure
from nomadpy.doctor.findings import NO_BACKUPS, Finding
from nomadpy.jobspec.docker_needs import effect_of
from nomadpy.models.access.grant import (
    Grant,
)
from nomadpy.models.cluster.alerts import MAX_CLOCK_SKEW_S
from nomadpy.models.cluster.backups import HIDDEN_ITEMS, BackupOverview
from nomadpy.models.cluster.hosts import HostSurvey
from nomadpy.models.network.exposure import Exposure
from nomadpy.models.network.overlay import NO_TUNNEL
from nomadpy.models.nodes.node import LEFT, NOT_RESPONDING

_MAX_NAMES = 5
_REPLACE = "If a host will not return, run `nomadpy cluster replace HOST USER@NEW`."


class Response(Protocol):
    """An HTTP response. Header names are lowercase."""

    @property
    def status(self) -> int: ...
    @property
    def headers(self) -> Mapping[str, str]: ...
    @property
    def body(self) -> bytes: ...


Get = Callable[[str], Response]


def check_cluster(get: Get, now_s: Callable[[], float]) -> Iterator[Finding]:
    """Yield findings one request at a time. Errors of `get` propagate."""
    before_s = now_s()
    response = get("/v1/status/leader")
    yield from _check_skew(response.headers.get("date", ""), before_s, now_s())
    leader = _json(response) if response.status == 200 else None
    if not leader:
        fix = "Start the stopped servers. A leader needs a majority of them: see `nomadpy server members`."
        yield Finding("leader", "fail", "The cluster has no leader", fix)
        return
    yield Finding("leader", "ok", f"The leader is {leader}")
    checks: tuple[tuple[str, str, str, Callable[[Any], list[Finding]]], ...] = (
        ("quorum", "/v1/operator/autopilot/health", "operator", check_quorum),
        ("nodes", "/v1/nodes", "node", check_nodes),
        ("network", "/v1/network/status", "node", check_network),
        ("backups", "/v1/backup", "operator", check_backup_status),
    )
    for name, path, rule, check in checks:
        response = get(path)
        # Autopilot reports an unhealthy cluster with status 429.
        if response.status in (200, 429) and (body := _json(response)) is not None:
            yield from check(body)
        elif response.status == 403:
            fix = f'Set NOMAD_TOKEN to a token with `{rule} {{ policy = "read" }}`.'
            yield Finding(name, "skip", f"Permission denied for {path}", fix)
        else:
            text = response.body[:200].decode(errors="replace").strip()
            message = f"{path} returned HTTP {response.status}: {text}"
            yield Finding(name, "fail", message, "Check the agent's log.")


def check_open_ports(get: Get) -> list[Finding]:
    """Report what machines outside the cluster can reach."""
    response = get(exposure.PATH)
    if response.status == 200:
        return exposure.check_exposure(msgspec.json.decode(response.body, type=Exposure))
    message = f"{exposure.PATH} returned HTTP {response.status}"
    return [Finding("exposure", "skip", message, "Run `nomadpy network exposure` for the reason.")]


def check_grants(get: Get) -> Iterator[Finding]:
    """Report each grant in the namespaces that the token can read."""
    response = get("/v1/grants?namespace=*")
    if response.status == 200:
        for grant in msgspec.json.decode(response.body, type=list[Grant]):
            message = f'Stack "{grant.stack}" is granted {grant.access}: {effect_of(grant.access)}'
            fix = f"If it no longer needs that, run `nomadpy stack revoke -namespace={grant.namespace} {grant.stack} {shlex.quote(grant.access)}`."
            yield Finding("grants", "warn", message, fix)
    else:
        message = f"/v1/grants returned HTTP {response.status}"
        yield Finding("grants", "skip", message, "Run `nomadpy stack grants` for the reason.")


def check_hosts(get: Get) -> Iterator[Finding]:
    """Report the hosts that need a reboot, and the settings on which hosts disagree."""
    response = get("/v1/cluster/hosts")
    if response.status != 200:
        fix = "Comparing the hosts requires a management token, and servers of this version."
        yield Finding("hosts", "skip", f"/v1/cluster/hosts returned HTTP {response.status}", fix)
        return
    survey = msgspec.json.decode(response.body, type=HostSurvey)
    if reasons := [f"{name} ({reason})" for name, reason in survey.need_reboot.items()]:
        fix = "Run `nomadpy cluster reboot -if-needed`."
        yield Finding("hosts", "warn", f"Hosts need a reboot: {_names(reasons)}", fix)
    for name, reason in list(survey.unreserved.items())[:_MAX_NAMES]:
        fix = "A leak can stall that host. Move work away or add memory, and it reserves some an hour later. `client.reserved.memory` sets the amount."
        yield Finding(
            "memory", "warn", f"{name} reserves no memory for the platform, because {reason}", fix
        )
    by_groups: dict[str, list[str]] = {}
    for difference in survey.differences:
        groups = " and ".join(f"[{_names(group)}]" for group in difference.groups[:_MAX_NAMES])
        by_groups.setdefault(groups, []).append(difference.setting)
    for groups, settings in by_groups.items():
        fix = "Use the same values on these hosts, and restart their agents. Give clients that should differ their own node_class."
        yield Finding(
            "hosts", "warn", f"Settings differ between {groups}: {', '.join(settings)}", fix
        )
    if survey.unchecked:
        message = f"Hosts did not report their settings: {_names(survey.unchecked)}"
        yield Finding("hosts", "skip", message, "Check that they respond, and run this version.")
    elif not (reasons or by_groups):
        yield Finding(
            "hosts", "ok", "The running hosts agree on their settings, and need no reboot"
        )


def check_alerts(get: Get, *, is_limited: bool = False) -> Iterator[Finding]:
    """Report each alert that is not silenced. A critical one fails.

    is_limited: whether the token lacks some permissions. The servers leave out the alerts that it cannot read.
    """
    response = get("/v1/alerts?namespace=*")
    if response.status != 200 or (alerts := _json(response)) is None:
        yield Finding(
            "alerts",
            "skip",
            f"/v1/alerts returned HTTP {response.status}",
            "Run `nomadpy alerts` for the reason.",
        )
        return
    firing = [alert for alert in alerts if not (alert["SilencedUntil"] or alert["ClearTime"])]
    for alert in firing:
        yield Finding(
            "alerts",
            "fail" if alert["Severity"] == "critical" else "warn",
            f"{alert['Subject']} ({alert['Severity']}): {alert['Cause']}",
            alert["NextStep"],
        )
    if not firing and is_limited:
        message = "This token sees no firing alerts, but it may not be allowed to read all of them"
        yield Finding("alerts", "skip", message, "Set NOMAD_TOKEN to a management token.")
    elif not firing:
        yield Finding(
            "alerts",
            "ok",
            f"No alerts, except {len(alerts)} silenced or recovering" if alerts else "No alerts",
        )


def check_quorum(health: Mapping[str, Any]) -> list[Finding]:
    """Interpret autopilot's health report."""
    servers, tolerance = health["Servers"], health["FailureTolerance"]
    missing = [server["Name"] for server in health.get("MissingServers") or ()]
    if unhealthy := [server["Name"] for server in servers if not server["Healthy"]] + missing:
        total = len(servers) + len(missing)
        message = f"Unhealthy servers: {_names(unhealthy)} ({total - len(unhealthy)} of {total} are healthy)"
        return [Finding("quorum", "warn", message, f"Check their logs. {_REPLACE}")]
    if not tolerance:
        message = f"The cluster cannot survive the loss of a server (it has {len(servers)})"
        fix = "Run three or five servers. To add one: `nomadpy cluster add -server USER@HOST`."
        return [Finding("quorum", "warn", message, fix)]
    return [Finding("quorum", "ok", f"{len(servers)} healthy servers; {tolerance} can fail")]


def check_network(status: Mapping[str, Any]) -> list[Finding]:
    """Report which tunnels the cluster network uses, and the nodes that do not take part."""
    if not status["Config"]["Enabled"]:
        return [Finding("network", "ok", "The cluster network is disabled")]
    nodes = [node for node in status["Nodes"] if node["Status"] == "ready"]
    encrypted = sum("wireguard" in node["Backend"] for node in nodes)
    unencrypted = [node["Name"] for node in nodes if node["Backend"] == "vxlan"]
    tunnels = [f"WireGuard on {encrypted} node{'s' if encrypted != 1 else ''}"] if encrypted else []
    tunnels += [f"unencrypted VXLAN on {_names(unencrypted)}"] if unencrypted else []
    findings = []
    if tunnels:
        findings.append(
            Finding("network", "ok", f"The cluster network uses {' and '.join(tunnels)}")
        )
    if alone := [node["Name"] for node in nodes if node["Backend"] == NO_TUNNEL]:
        message = f"The cluster network covers only {alone[0]}, which needs WireGuard or VXLAN to reach other nodes"
        findings.append(Finding("network", "ok", message))
    if outside := [node for node in nodes if node["Problem"]]:
        message = (
            f"Nodes are outside the cluster network: {_names([node['Name'] for node in outside])}"
        )
        fix = f"On {outside[0]['Name']}, {outside[0]['Problem']}. See `nomadpy network status`."
        findings.append(Finding("network", "warn", message, fix))
    return findings


def check_nodes(nodes: Sequence[Mapping[str, Any]]) -> list[Finding]:
    """Report nodes that are not ready, and drivers that are installed but broken."""
    nodes = [node for node in nodes if node.get("StatusDescription") != LEFT]
    if not nodes:
        fix = "Add a client: `nomadpy cluster token create`."
        return [Finding("nodes", "warn", "The cluster has no clients, so it cannot run jobs", fix)]
    findings = []
    statuses = [
        (n["Name"], NOT_RESPONDING if n.get("StatusDescription") == NOT_RESPONDING else n["Status"])
        for n in nodes
    ]
    if absent := [f"{name} ({status})" for name, status in statuses if status != "ready"]:
        fix = f"Run `nomadpy doctor` on those hosts. {_REPLACE}"
        findings.append(Finding("nodes", "warn", f"Nodes are not ready: {_names(absent)}", fix))
    ineligible = [
        node
        for node in nodes
        if node["Status"] == "ready"
        and node.get("SchedulingEligibility") == "ineligible"
        and not node["Drain"]
    ]
    if ineligible:
        message = f"Nodes are ineligible, so they get no new work: {_names([n['Name'] for n in ineligible])}"
        fix = f"If their maintenance is over, enable each one: `nomadpy node eligibility -enable {ineligible[0]['ID'][:8]}`."
        findings.append(Finding("nodes", "warn", message, fix))
    broken = [
        f"{name} on {node['Name']} ({driver['HealthDescription']})"
        for node in nodes
        if node["Status"] == "ready"
        for name, driver in (node.get("Drivers") or {}).items()
        if driver["Detected"] and not driver["Healthy"]
    ]
    if broken:
        fix = "See `nomadpy node status -verbose NODE`."
        findings.append(Finding("nodes", "warn", f"Unhealthy drivers: {_names(broken)}", fix))
    return findings or [Finding("nodes", "ok", f"All nodes are ready ({len(nodes)})")]


def check_backup_status(document: Mapping[str, Any]) -> list[Finding]:
    """Interpret /v1/backup, which is the same on every server."""
    overview, findings = msgspec.convert(document, BackupOverview), []
    details = "Run `nomadpy backup status`."
    if overview.paused:
        return [Finding("backups", "warn", "Backups are paused", details)]
    for item in overview.items:
        if item.status == "failing":
            findings.append(Finding("backups", "fail", f"{item.title}: {item.detail}", details))
        elif item.status == "untested" and item.detail:
            findings.append(Finding("backups", "warn", f"{item.title}: {item.detail}", details))
    findings = sorted(findings, key=lambda finding: finding.status)[:_MAX_NAMES]
    if missing := [item.title for item in overview.items if item.status == "unprotected"]:
        message = f"Not backed up: {', '.join(missing[:_MAX_NAMES])}{', ...' if len(missing) > _MAX_NAMES else ''}"
        findings.append(
            Finding(
                "backups", "warn", message, details if overview.policy.enabled else NO_BACKUPS.fix
            )
        )
    if waiting := [i.title for i in overview.items if i.status == "pending" and not i.backup_time]:
        message = f"Waiting for the first backup: {_names(waiting)}"
        findings.append(Finding("backups", "warn", message, details))
    if hidden := next((text for text in overview.warnings if text.startswith(HIDDEN_ITEMS)), ""):
        findings.append(
            Finding("backups", "skip", hidden, "Set NOMAD_TOKEN to a management token.")
        )
    covered = [item for item in overview.items if item.is_covered]
    saved, tested = (
        sum(bool(item.backup_time) for item in covered),
        sum(item.status == "ok" for item in covered),
    )
    counts = f"Scheduled: {len(covered)}, backed up: {saved}, restore tested: {tested}"
    return findings or [
        Finding(
            "backups",
            "ok",
            ". ".join([counts, *overview.warnings]),
        )
    ]


def _check_skew(date: str, before_s: float, after_s: float) -> Iterator[Finding]:
    try:
        theirs_s = email.utils.parsedate_to_datetime(date).timestamp()
    except ValueError:
        return
    skew_s = max(before_s - theirs_s, theirs_s - after_s)
    if skew_s > MAX_CLOCK_SKEW_S:
        message = f"This host's clock differs from the agent's by {skew_s:.0f} seconds"
        yield Finding("clock", "warn", message, "Run `timedatectl set-ntp true` on both hosts.")


def _json(response: Response) -> Any:
    try:
        return json.loads(response.body)
    except ValueError:
        return None


def _names(names: Sequence[str]) -> str:
    omitted = len(names) - _MAX_NAMES
    return ", ".join(names[:_MAX_NAMES]) + (f" and {omitted} more" if omitted > 0 else "")
