"""Find the secrets that returning to an earlier version of a job would bring back. Pure.

Someone who replaces a secret may be ending its use because it leaked, so no automatic revert undoes that. Counting every
setting as a secret would leave almost nothing to revert. These count:

- A stack's `secrets`, and the environment variables and commands with values from `.env`, the shell or `stack env`. A
  variable that is named like a plain setting, such as APP_VERSION, does not count.
- Any other value that is named like a secret, in an environment, a label, a command, a template or a mounted file.
- Passwords in URLs, private keys, and password hashes.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from nomadpy.acl.workload import RELEASE_SUFFIX
from nomadpy.models.jobs.job import Job, all_services
from nomadpy.models.jobs.task import Task
from nomadpy.runtime.errors import NomadError

ReadVariable = Callable[[str, str], Mapping[str, str]]
"""Returns the items of the variable with a namespace and a path, or none if it does not exist. Raises NomadError."""

_WORDS = r"(?:pass(?:word|wd|phrase)?|pwd|secret|token|(?:(?<=[_.-])|api)key|credential|salt)s?"
_SECRET_NAME = re.compile(rf"(?:{_WORDS}|^keys?)(?![a-z])", re.IGNORECASE)
_SECRET_FILE = re.compile(rf"{_WORDS}(?:[.-]txt)?$", re.IGNORECASE)
_PLAIN_NAME = re.compile(
    r"(?:^|_)(?:version|release|revision|commit|sha|tag|build|image|date|env|environment|mode|debug|level|"
    r"enabled|host|hostname|domain|port|file|path|dir|timeout|ttl|size|limit|count|workers|tz|lang)$",
    re.IGNORECASE,
)
_PLAIN_VALUE = re.compile(r".{0,3}|true|false|-[\w-]+", re.IGNORECASE)
"""Too short for a secret, a boolean, or a flag."""
_VALUE = r"""["']?([^\s"'/${(\[-][^\s"';]{3,})"""
_IN_TEXT = (
    re.compile(rf"""{_WORDS}(?:["']? {{0,8}}[=:]|["'],) {{0,8}}{_VALUE}""", re.IGNORECASE),
    re.compile(rf"(?:(?<!\S)-[\w-]{{0,40}}{_WORDS}|requirepass|password) {_VALUE}", re.IGNORECASE),
    re.compile(r"://[^\s/:@]{0,256}:([^\s/@]{1,256})@"),
    re.compile(r"BEGIN [A-Z ]{0,16}PRIVATE KEY-----([^-]+)"),
    re.compile(r":(\$[0-9a-z]{1,8}\$[^\s,]+|\{SHA\}[^\s,]+)"),
)
_TEMPLATE_ITEM = re.compile(r"\{\{ with nomadVar `([^`]+)` \}\}\{\{ \(index \. `([^`]+)`\)")
_ITEM_REFERENCE = re.compile(r"\$\{secret\.imported\.(\w+)\}")


class _Text(NamedTuple):
    """Something that a task gets. is_secret: all of it, as opposed to the parts that look like secrets."""

    label: str
    value: str
    is_secret: bool = False


class _MissingVariableError(Exception):
    """A release's variable is gone, or has not been written yet."""


def revert_obstacle(earlier: Job, current: Job, read_variable: ReadVariable) -> str:
    """Return a clause that names the secrets that only `earlier` has, or "". It never includes their values."""
    try:
        old, new = list(_texts(earlier, read_variable)), list(_texts(current, read_variable))
    except _MissingVariableError:
        return ""
    except NomadError:
        return "its secrets cannot be decrypted, so that might bring back a replaced one"
    kept = {secret for text in new for secret in (text.value, *_secrets(text))}
    labels = {text.label for text in old if not kept.issuperset(_secrets(text))}
    if not labels:
        return ""
    return f"that would bring back the replaced secret in {', '.join(sorted(labels)[:5])}"


def _secrets(text: _Text) -> list[str]:
    if text.is_secret:
        return [] if _PLAIN_VALUE.fullmatch(text.value) else [text.value]
    return [secret for pattern in _IN_TEXT for secret in pattern.findall(text.value)]


def _texts(job: Job, read_variable: ReadVariable) -> Iterator[_Text]:
    def item(path: str, name: str) -> str:
        if not (items := read_variable(job.namespace, path)):
            raise _MissingVariableError
        return items.get(name, "")

    for group in job.task_groups or ():
        for task in group.tasks or ():
            yield from _task_texts(task, item)
        for service in all_services(group):
            blocks = (service.ingress.middleware if service.ingress else None) or ()
            users = (
                user
                for block in blocks
                if block.basic_auth
                for user in block.basic_auth.users or ()
            )
            for text in (*users, *(tag for tag in service.tags or () if ".users=" in tag)):
                yield _Text(f"the logins of {service.name}", text)


def _task_texts(task: Task, item: Callable[[str, str], str]) -> Iterator[_Text]:
    """Only a release's own variable goes back with its job. Other variables keep their current values."""
    paths = (secret.path for secret in task.secrets or () if RELEASE_SUFFIX.search(secret.path))
    path = next(paths, "")

    def resolved(text: str) -> str:
        return _ITEM_REFERENCE.sub(lambda match: item(path, match[1]), text) if path else text

    config = task.config or {}
    for name, text in (task.env or {}).items():
        value = resolved(text)
        is_secret = value != text or (bool(_SECRET_NAME.search(name)) and "${" not in text)
        yield _Text(name, value, is_secret and not _PLAIN_NAME.search(name))
    yield _Text(f"the labels of {task.name}", json.dumps(config.get("labels")))
    for option in ("entrypoint", "args"):
        label, words = f"the command of {task.name}", config.get(option)
        words = list(map(str, words)) if isinstance(words, list) else []
        yield _Text(label, resolved(" ".join(words)))
        yield from (_Text(label, resolved(word), True) for word in words if resolved(word) != word)
    for template in task.templates or ():
        label, text = template.dest_path or "", template.embedded_tmpl or ""
        match = _TEMPLATE_ITEM.match(text)
        if match and RELEASE_SUFFIX.search(match[1]):
            is_secret = not match[2].startswith("file_") or bool(_SECRET_FILE.search(label))
            yield _Text(label, item(match[1], match[2]), is_secret)
        elif not match:
            yield _Text(label, text)
