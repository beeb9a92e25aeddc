"""Compare the output that a page shows with the output of the real command.

Every line shown must match a line of the real output, in any order. Spacing, timestamps and durations may differ, and
`...` stands for any text. IDs and dynamic ports differ on every run, so a match also records the real value behind each
one shown. Later commands on the page are run with those values, as a reader would copy them from the screen.
"""

import re

_UUID = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_VALUES = {
    "uuid": (rf"\b{_UUID}\b", _UUID),
    "id": (r"\b(?=[a-f]*\d)(?=\d*[a-f])[0-9a-f]{8}\b", "[0-9a-f]{8}"),
    "port": (r"(?<=:)[23]\d{4}\b", r"\d{5}"),
    "unix_time": (r"\b1[7-9]\d{8}\b", r"\d{10}"),
}
_TIME = r"(?:\d{4}-\d\d-\d\d[T ])?\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)?"
_DURATION = r"\b(?:\d+(?:\.\d+)? ?(?:ms|s|m|h)(?![A-Za-z]))+"
_WILDCARDS = {
    "time": (_TIME, _TIME),
    "duration": (_DURATION, _DURATION),
    "ellipsis": (r"\s*\.\.\.\s*", ".*"),
    "space": (r"\s+", r"\s+"),
}
_KINDS = _VALUES | _WILDCARDS
_VARIABLE = re.compile("|".join(f"(?P<{kind}>{pattern})" for kind, (pattern, _) in _KINDS.items()))


def _pattern(line: str) -> tuple[re.Pattern[str], list[str]]:
    """Return the pattern for a line of a page, and the values that its groups stand for."""
    parts, values, end = [], [], 0
    for variable in _VARIABLE.finditer(line):
        actual = _KINDS[variable.lastgroup][1]
        if variable.lastgroup in _VALUES:
            values.append(variable[0])
            actual = f"({actual})"
        parts += [re.escape(line[end : variable.start()]), actual]
        end = variable.end()
    return re.compile("".join(parts) + re.escape(line[end:])), values


def match(expected: list[str], output: str) -> tuple[list[str], dict[str, str]]:
    """Return the lines of `expected` that `output` lacks, and the real value behind each ID and port."""
    unused = [line.strip() for line in output.splitlines()]
    missing, values = [], {}
    for line in (line.strip() for line in expected):
        if line in ("", "..."):
            continue
        pattern, names = _pattern(line)
        matched = next(filter(None, map(pattern.fullmatch, unused)), None)
        if matched is None:
            missing.append(line)
        else:
            unused.remove(matched[0])
            values.update(zip(names, matched.groups(), strict=True))
    return missing, values


def with_real_values(command: str, values: dict[str, str]) -> str:
    """Replace the IDs and ports that a page shows with those of this run."""
    return _VARIABLE.sub(lambda matched: values.get(matched[0], matched[0]), command)
