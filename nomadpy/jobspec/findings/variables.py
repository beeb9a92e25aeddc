"""Find templates and secret blocks that will fail or block because of unsupported functions or unreadable variables."""

from collections.abc import Callable, Iterator

from nomadpy.jobspec.findings.blocks import Block, quoted
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.jobspec.vault_paths import VARIABLE_PREFIX
lazy from nomadpy.jobspec.template.check import TemplateCheck, check_template

MAX_CHARACTERS = 4 << 20
MAX_ACTIONS = 10_000
"""With MAX_CHARACTERS, bounds the time spent parsing the distinct templates of one job."""


def in_templates(
    templates: list[Block], cluster: Cluster, more: Callable[[Block, TemplateCheck], Iterator[str]]
) -> Iterator[str]:
    """Yield findings with their locations, once per function and template. more: an extra check for parsed templates."""
    if not templates:
        return
    checked: dict[tuple[str, str, str], TemplateCheck] = {}
    characters = actions = 0
    for block in templates:
        key = text, left, right = (
            block.text("EmbeddedTmpl"),
            block.text("LeftDelim"),
            block.text("RightDelim"),
        )
        if key not in checked:
            characters += len(text)
            actions += text.count(left or "{{")
            if characters > MAX_CHARACTERS or actions > MAX_ACTIONS:
                yield block.finding(
                    f"this and later templates were not checked: the limit for one job is {MAX_ACTIONS} "
                    f"actions and {MAX_CHARACTERS} characters"
                )
                return
            checked[key] = check_template(text, left=left, right=right)
        reported: set[str] = set()
        for problem in checked[key].problems:
            if problem.message not in reported:
                reported.add(problem.message)
                prefix = "syntax error: " if problem.kind == "syntax" else ""
                yield block.finding(prefix + problem.message[:500], problem.line)
        yield from more(block, checked[key])
        reads = [read for read in checked[key].variables if read.path and not read.is_prefix]
        optional = {
            (read.namespace, read.path) for read in reads if read.function == "nomadVarExists"
        }
        for read in reads:
            required = (read.namespace, read.path) not in optional
            if message := unreadable(block, read.namespace, read.path, cluster, required=required):
                yield block.finding(message, read.line)


def in_secret(secret: Block, cluster: Cluster) -> Iterator[str]:
    """Check a `secret` block."""
    provider, path = secret.text("Provider"), secret.text("Path")
    namespace = str((secret.fields.get("Config") or {}).get("namespace") or "")
    if provider == "vault":
        return
    if provider != "nomad":
        yield (
            f"secret provider {quoted(provider)} is not supported, so the task will fail to start; "
            'store the secret in a variable and use provider = "nomad"'
        )
    elif "${" not in path and (message := unreadable(secret, namespace, path, cluster)):
        yield message


def unreadable(
    block: Block, namespace: str, path: str, cluster: Cluster, *, required: bool = True
) -> str:
    """Return why the block's task cannot read a variable, or "". required: a missing variable counts."""
    subject = quoted(path) + (f" in namespace {quoted(namespace)}" if namespace else "")
    if cluster.task_may_read(block, namespace, path) is False:
        move = "" if path.startswith(VARIABLE_PREFIX) else "move it to nomad/jobs/JOB, or "
        return (
            f"the task is not permitted to read variable {subject}; {move}"
            "grant access with `nomadpy acl policy apply -namespace NAMESPACE -job JOB NEW_POLICY FILE`"
        )
    if required and cluster.variable_exists(namespace, path) is False:
        return f"variable {subject} does not exist, and the task needs it; create it with `nomadpy var set`"
    return ""
