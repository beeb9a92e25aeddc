"""Shell completion for commands, flags, flag values, and object IDs.

The shell calls `nomadpy __complete SHELL WORDS...`. The output has one candidate per line, with a tab before its
description. The line FILES tells the shell to complete file names. Completion must be fast and must never print errors.
"""

import re
import sys
import threading
from collections.abc import Callable, Iterable, Sequence

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Command
from nomadpy.cli.core.flags import Flag, Options, parse
from nomadpy.cli.registry import ALIASES, COMMANDS, find
from nomadpy.runtime.printable import one_line

FILES = ":files"
ANSWER_S = 0.15
"""The timeout for server queries."""
_FILE_PLACEHOLDERS = ("path", "file", "filename", "input")
_CONTEXTS = {
    "job": "jobs",
    "job-id": "jobs",
    "allocation": "allocs",
    "node": "nodes",
    "node-id": "nodes",
    "ids": "nodes",
    "evaluation": "evals",
    "deployment": "deployment",
    "namespace": "namespaces",
    "node-pool": "node_pools",
    "pool": "node_pools",
    "volume": "host_volumes",
    "identifier": "all",
}
"""Maps usage placeholders to /v1/search contexts."""
_LONG_IDS = ("allocs", "evals", "deployment", "nodes", "all")
_SHORT = 8

Candidate = tuple[str, str]
Search = Callable[[Options, str, str], Iterable[str]]


def complete(words: Sequence[str], search: Search) -> list[Candidate]:
    """Return completions and descriptions for the last word. `search` finds IDs by options, context, and prefix."""
    *before, current = words or [""]
    name, rest = find(list(before))
    if not name or (not rest and any(c.startswith(f"{name} ") for c in (*COMMANDS, *ALIASES))):
        below = _commands(before, current)
        if below or not name:
            return below
    entry = COMMANDS[name]
    command = entry.load()
    return _complete_command(command, rest, current, search)


def main(line: list[str]) -> int:
    """Print completions. `line` is the shell name and the words, or for bash, the text up to the cursor."""
    shell, *words = line or ["bash"]
    typed = " ".join(words)
    if shell == "bash":
        words = split(typed)[1:]
    try:
        candidates = complete(words, _search_servers)
    except CliError, OSError, ValueError:
        return 0
    for text, description in candidates:
        if not text.isprintable():
            continue
        if shell == "bash":
            print(text if text == FILES else for_bash(text, typed))
        else:
            print(f"{text}\t{one_line(description)}" if description else text)
    sys.stdout.flush()
    return 0


def for_bash(text: str, typed: str) -> str:
    """Return the quoted part of a candidate after the last `=`, `:`, or `@`, which bash treats as word breaks.

    Other shells quote candidates themselves. Quoting keeps a malicious job name from running as a command.
    """
    word = re.split(r"(?<!\\)\s", typed)[-1]
    last = re.split(r"(?<!\\)[=:@]", word)[-1]
    kept = text[len(split(word)[-1]) - len(split(last)[-1]) :]
    return re.sub(r"([^\w%+=:,./-])", r"\\\1", kept)


def split(text: str) -> list[str]:
    """Split a partial command line into words, including the unfinished last word."""
    words, word, quote, in_word = [], "", "", False
    letters = iter(text)
    for letter in letters:
        if quote:
            quote, word = ("", word) if letter == quote else (quote, word + letter)
        elif letter in "'\"":
            quote, in_word = letter, True
        elif letter == "\\":
            word += next(letters, "")
        elif letter.isspace():
            if word or in_word:
                words.append(word)
            word, in_word = "", False
        else:
            word += letter
    return [*words, word]


def _commands(before: Sequence[str], current: str) -> list[Candidate]:
    """Return the next word of each command that starts with these words."""
    if any(word.startswith("-") for word in before):
        return []
    group = " ".join(before)
    prefix = f"{group} " if group else ""
    candidates: dict[str, str] = {}
    for name in (*COMMANDS, *ALIASES):
        if not name.startswith(prefix):
            continue
        word, _, rest = name.removeprefix(prefix).partition(" ")
        if word.startswith(current) and (word not in candidates or not rest):
            entry = COMMANDS[ALIASES.get(name, name)]
            candidates[word] = f"{word} commands" if rest else entry.summary
    return sorted(candidates.items())


def _complete_command(
    command: Command, before: list[str], current: str, search: Search
) -> list[Candidate]:
    flags = {flag.name: flag for flag in command.all_flags}
    pending = _pending(flags, before)
    options, operands = parse(
        command.all_flags,
        before[:-1] if pending else before,
        flags_end_after=command.flags_end_after,
    )
    if command.flags_end_after is not None and len(operands) >= command.flags_end_after:
        return [(FILES, "")]  # part of a nested command
    if pending:
        return _values(pending.name, pending.value, options, current, search)
    if current.startswith("-") and "--" not in before:
        name, equals, value = current.lstrip("-").partition("=")
        if equals:
            if name not in flags:
                return []
            candidates = _values(name, flags[name].value or "true|false", options, value, search)
            head = current[: len(current) - len(value)]
            return [
                (text if text == FILES else head + text, description)
                for text, description in candidates
            ]
        return [(f"-{n}", flag.help) for n, flag in sorted(flags.items()) if n.startswith(name)]
    placeholder = _placeholder(command.usage, len(operands))
    return _values("", placeholder, options, current, search, command=command.name)


def _pending(flags: dict[str, Flag], before: list[str]) -> Flag | None:
    """Return the flag that the current word is a value for."""
    last = before[-1] if before else ""
    flag = flags.get(last.lstrip("-")) if last.startswith("-") else None
    return flag if flag is not None and flag.kind != "switch" else None


def _placeholder(usage: str, position: int) -> str:
    """Return the usage placeholder for an operand position. The last placeholder may repeat."""
    words = [
        w for w in usage.split() if w.startswith(("<", "[")) and w not in ("[options]", "[flags]")
    ]
    if position >= len(words):
        if not (words and words[-1].rstrip("]").endswith("...")):
            return ""
        position = -1
    return re.sub(r"[\[\]<>]|\.\.\.", "", words[position])


def _values(
    flag: str,
    placeholder: str,
    options: Options,
    current: str,
    search: Search,
    *,
    command: str = "",
) -> list[Candidate]:
    """Return the candidates for a usage placeholder."""
    if command.startswith("var ") and placeholder == "path":
        return [(text, "") for text in search(options, "vars", current)]
    if placeholder.partition("|")[0] in _FILE_PLACEHOLDERS and flag != "job":
        return [(FILES, "")]
    if "|" in placeholder and re.fullmatch(r"[a-z|]+", placeholder):
        return [(choice, "") for choice in placeholder.split("|") if choice.startswith(current)]
    context = _CONTEXTS.get(placeholder) or _CONTEXTS.get(flag)
    if context is None:
        return []
    if context == "allocs" and options.on("job"):
        context = "jobs"  # `alloc logs -job web`
    matches = [text for text in search(options, context, current) if text.startswith(current)]
    if context in _LONG_IDS and len(current) <= _SHORT:
        matches = [_shortened(text, matches) for text in matches]
    return [(text, "") for text in matches]


def _shortened(identity: str, others: list[str]) -> str:
    """Shorten UUIDs whose prefix is unique."""
    if not re.fullmatch(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", identity):
        return identity
    head = identity[:_SHORT]
    return head if sum(other.startswith(head) for other in others) == 1 else identity


def _search_servers(options: Options, context: str, prefix: str) -> list[str]:
    """Query the servers, returning nothing on timeout."""
    results: list[str] = []

    def query_servers() -> None:
        from nomadpy.api_client.client import Client
        from nomadpy.cli.core.connection import settings_from

        try:
            client = Client(settings_from(options), answer_s=ANSWER_S)
            query = {} if client.settings.namespace else {"namespace": "*"}
            body = {"Prefix": prefix, "Context": context}
            matches = client.put("/v1/search", body, query)["Matches"] or {}
            results.extend(text for texts in matches.values() for text in texts or [])
        except CliError, KeyError, TypeError, AttributeError:
            return

    thread = threading.Thread(target=query_servers, daemon=True)
    thread.start()
    thread.join(ANSWER_S)
    return list(results)
