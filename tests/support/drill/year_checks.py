"""Compare what the year drill's observer saw with what nomadpy reported. Pure. Times are Unix seconds.

A version is the number in the application's source. A release is nomadpy's number for a deployment.
"""

import dataclasses
import re
from datetime import datetime

LONG_RUNNING = ("nginx", "web", "worker", "db", "redis")
VERSIONED = ("web", "worker")
PAST_EVENTS = {"out-of-memory", "release-failed", "deployment-failed"}
"""Alerts of these kinds outlast their cause."""

NIGHT_S = 180
"""The nightly task runs every minute, so its output is missing after this long."""


@dataclasses.dataclass
class Attempt:
    """A command that was to deploy `version`. answers: the versions that responded right after it exited, if it has."""

    started: float
    version: int
    exit_code: int | None = None
    answers: set | None = None


@dataclasses.dataclass
class Backup:
    """A volume's newest snapshot, and the numbers that it has."""

    time: float
    numbers: set


@dataclasses.dataclass
class Facts:
    """What is true, according to the application, Docker and restic.

    answers: the version that responds through each host, or None. containers: each service's, as their versions, or
    None for other images. nights: the time and version of each output of the nightly task.
    """

    time: float
    answers: dict
    containers: dict
    nights: list


@dataclasses.dataclass
class Reports:
    """The JSON of `ps`, `stack history` and `alerts`."""

    services: list
    history: list
    alerts: list


def contradictions(facts, reports, attempts):
    """Return a sentence for each report that the facts contradict."""
    return [
        *_service_errors(facts, reports, attempts),
        *_history_errors(facts, reports, attempts),
        *_exit_code_errors(reports, attempts[-1]),
        *_nightly_errors(facts, reports),
        *_alert_errors(facts, reports),
    ]


def _version_of(release, attempts):
    earlier = [attempt for attempt in attempts if attempt.started <= release["SubmitTime"] / 1e9]
    return earlier[-1].version


def _is_serving(facts):
    return None not in facts.answers.values()


def _service_errors(facts, reports, attempts):
    rows = {row["Service"]: row for row in reports.services}
    versions = {str(row["Release"]): _version_of(row, attempts) for row in reports.history}
    for service in LONG_RUNNING:
        row = rows[service]
        containers = facts.containers[service]
        if int(row["Running"].partition("/")[0]) != len(containers):
            yield f"ps counts {row['Running']} of {service}, but Docker has {len(containers)}"
        if service in VERSIONED and set(containers) - {versions.get(row["Release"])}:
            yield f"ps shows release {row['Release']} of {service}, but it runs versions {containers}"
    unhealthy = [service for service in LONG_RUNNING if rows[service]["Health"] != "healthy"]
    if not unhealthy and not _is_serving(facts):
        yield f"ps calls every service healthy, but the answers are {facts.answers}"
    if _is_serving(facts):
        for service in unhealthy:
            if facts.containers[service]:
                row = rows[service]
                yield f"ps calls {service} {row['Health']}, but the site works: {row['Details']}"


def _history_errors(facts, reports, attempts):
    if not _is_serving(facts):
        return
    newest = reports.history[0]
    if newest["Status"] == "submitted":
        yield f"the history has no result for release {newest['Release']}"
    is_on_newest = set(facts.answers.values()) == {_version_of(newest, attempts)}
    if newest["Status"] == "failed" and is_on_newest:
        # A release stays if something else failed it, such as the loss of a host.
        if claims := [text for text in newest["Details"] if "The cluster returned" in text]:
            yield f"the failed release still answers, but the history says: {claims[0]}"
        return
    deployed = next((row for row in reports.history if row["Status"] == "deployed"), None)
    if deployed is None:
        yield "the history has no deployed release, but the site works"
    elif set(facts.answers.values()) != {_version_of(deployed, attempts)}:
        yield (
            f"the history calls release {deployed['Release']} deployed, which is version "
            f"{_version_of(deployed, attempts)}, but the answers are {facts.answers}"
        )


def _exit_code_errors(reports, attempt):
    if attempt.exit_code == 0 and attempt.answers != {attempt.version}:
        yield f"deploying version {attempt.version} exited with 0, but {attempt.answers} answered"
    for release in reports.history:
        is_own = release["SubmitTime"] / 1e9 >= attempt.started
        if is_own and attempt.exit_code and release["Status"] == "deployed":
            yield f"release {release['Release']} is deployed, but its command exited with {attempt.exit_code}"


def _nightly_errors(facts, reports):
    if not _is_serving(facts):
        return  # The site serves the output.
    (row,) = (row for row in reports.services if row["Service"] == "nightly")
    times = [at for at, _ in facts.nights]
    if claim := re.search(r"run (\w+) at (\S+Z)", " ".join(row["Details"])):
        ended = datetime.fromisoformat(claim[2]).timestamp()
        has_output = any(ended - 30 < at <= ended + 1 for at in times)
        if has_output != (claim[1] == "succeeded"):
            yield f"ps says that the nightly {claim[0]}, but its last outputs are {times[-3:]}"
    if row["Health"] == "healthy" and facts.time - max(times, default=0) > NIGHT_S:
        yield f"ps calls the nightly task healthy, but its last outputs are {times[-3:]}"


def _alert_errors(facts, reports):
    active = [alert for alert in reports.alerts if not alert["ClearTime"]]
    problems = [alert for alert in active if alert["Kind"] not in PAST_EVENTS]
    has_output = any(facts.time - at <= NIGHT_S for at, _ in facts.nights)
    if not problems and not _is_serving(facts):
        yield f"there is no alert, but the answers are {facts.answers}"
    elif not problems and not has_output:
        yield "there is no alert, but the nightly task has no recent output"
    newest = reports.history[0]
    has_alert = any(alert["Kind"] == "release-failed" for alert in active)
    if has_alert and newest["Status"] == "deployed":
        yield f"release-failed is still raised after release {newest['Release']}"
    is_recent = facts.time - newest["SubmitTime"] / 1e9 < 3600
    if not has_alert and is_recent and newest["Status"] == "failed":
        yield f"release {newest['Release']} failed without an alert"


def backup_contradictions(items, backups, ledger, requested):
    """Return a sentence for each claim about a volume's backup that the bucket contradicts.

    items: from `backup status`. backups: the newest one of each volume, or None. ledger: when each number was
    acknowledged. requested: when the last `backup run` that exited with 0 was started.
    """
    errors = []
    for name, backup in backups.items():
        (item,) = (row for row in items if (row["Kind"], row["Name"]) == ("volume", name))
        claimed = item["BackupTime"] / 1e9
        if backup is None:
            if claimed or item["Status"] == "ok":
                errors.append(f"backup status has a backup of {name}, but the bucket has none")
            continue
        if claimed > backup.time + 1:
            errors.append(
                f"the backup of {name} is {claimed - backup.time:.0f} s older than reported"
            )
        if backup.time < requested:
            errors.append(f"`backup run` exited with 0, but {name} has no backup from after it")
        missing = [n for n, at in ledger.items() if at < backup.time and n not in backup.numbers]
        if missing:
            errors.append(
                f"the backup of {name} lacks {len(missing)} earlier writes: {missing[:5]}"
            )
    return errors
