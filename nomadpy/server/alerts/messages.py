"""Format notices for each type of channel. Pure."""

from collections.abc import Sequence
from urllib.parse import urlsplit

import msgspec

from nomadpy.models.cluster.alerts import OUTAGE, Alert, Delivery, Notice, StoredChannel
from nomadpy.models.gotime import from_ns
from nomadpy.server.kernel.problems import MINUTE, digest, timestamp

_ALERTMANAGER_PATH = "/api/v2/alerts"
_ALERTMANAGER_TTL_NS = 15 * MINUTE
"""Alertmanager resolves an alert that is not repeated within this time."""


def delivery_for(
    channel_type: str, url: str, notices: Sequence[Notice], cluster: str, now_ns: int
) -> Delivery:
    """Return the request to send. Alertmanager takes any number of notices, a heartbeat ignores them, and the others take one."""
    if channel_type == "heartbeat":
        return Delivery(action="get", url=url)
    if channel_type == "alertmanager":
        parts = urlsplit(url)
        path = parts.path.rstrip("/").removesuffix(_ALERTMANAGER_PATH) + _ALERTMANAGER_PATH
        return _post(
            parts._replace(path=path).geturl(),
            [_for_alertmanager(notice, cluster, now_ns) for notice in notices],
        )
    (notice,) = notices
    title, text = _title(notice), _text(notice, cluster)
    if channel_type == "apprise":
        level = (
            "success"
            if notice.end_time
            else "failure"
            if notice.severity == "critical"
            else "warning"
        )
        return Delivery(
            action="apprise",
            url=url,
            title=title,
            body=text,
            level=level,
            incident=digest(cluster, notice.incident),
        )
    event = {
        "ID": digest(cluster, *notice.key, str(notice.time), str(notice.revision)),
        "Incident": notice.incident,
        "Status": "resolved" if notice.end_time else "firing",
        "Severity": notice.severity,
        "Cluster": cluster,
        "Title": title,
        "Text": text,
        "Alerts": notice.alerts,
        "AlertCount": len(notice.alert_ids),
    }
    return _post(url, event)


def sample_notice(channel: StoredChannel, now_ns: int) -> Notice:
    """Return the notice that `alerts channel test` sends."""
    key = digest("test", str(now_ns))
    alert = Alert(
        id=key,
        kind="test",
        severity="warning",
        namespace=channel.namespace.strip("*"),
        subject=f"channel/{channel.name}",
        cause="This is a test message",
        next_step="No action is needed.",
        incident=key,
        start_time=now_ns,
    )
    return Notice(
        channel=channel.key,
        incident=key,
        alerts=(alert,),
        alert_ids=(key,),
        severity="warning",
        time=now_ns,
    )


def _post(url: str, body: object) -> Delivery:
    return Delivery(action="post", url=url, body=msgspec.json.encode(body).decode())


def _subject(alert: Alert) -> str:
    return (
        alert.subject
        if alert.namespace in ("", "default")
        else f"{alert.subject} in {alert.namespace}"
    )


def _title(notice: Notice) -> str:
    first, others = notice.alerts[0], len(notice.alert_ids) - 1
    status = "resolved" if notice.end_time else notice.severity
    related = f" (and {others} related)" if others else ""
    return f"{status.upper()}: {first.kind.replace('-', ' ')}: {_subject(first)}{related}"


def _text(notice: Notice, cluster: str) -> str:
    times = f"Started {timestamp(min(alert.start_time for alert in notice.alerts))}"
    if notice.end_time:
        times += f", ended {timestamp(notice.end_time)}"
    if notice.end_time and notice.alerts[0].kind != OUTAGE:
        parts = [f"{_subject(alert)} (was: {alert.cause})" for alert in notice.alerts]
    else:
        parts = [
            f"{_subject(alert)}: {alert.cause}\nNext step: {alert.next_step}"
            for alert in notice.alerts
        ]
    if omitted := len(notice.alert_ids) - len(notice.alerts):
        parts.append(f"And {omitted} more.")
    return "\n\n".join(
        [*parts, f"{times}. Cluster {cluster}. Run `nomadpy alerts` for the current list."]
    )


def _for_alertmanager(notice: Notice, cluster: str, now_ns: int) -> dict[str, object]:
    (alert,) = notice.alerts
    # Alertmanager notifies nobody of an alert that is already over when it arrives.
    end_ns = 0 if alert.kind == OUTAGE else notice.end_time
    labels = {
        "alertname": "Nomadpy" + alert.kind.title().replace("-", ""),
        "severity": alert.severity,
        "cluster": cluster,
        "namespace": alert.namespace,
        "subject": alert.subject,
        "id": alert.id,
        "incident": alert.incident,
    }
    return {
        "labels": {name: value for name, value in labels.items() if value},
        "annotations": {"summary": alert.cause, "description": alert.next_step},
        "startsAt": from_ns(alert.start_time),
        # The two times can come from different leaders' clocks, and Alertmanager rejects them out of order.
        "endsAt": from_ns(max(alert.start_time, end_ns or now_ns + _ALERTMANAGER_TTL_NS)),
    }
