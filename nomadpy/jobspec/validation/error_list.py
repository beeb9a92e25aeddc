"""Format a list of errors as one message, in the format that Nomad's clients display and scripts match on."""

from collections.abc import Sequence


def format_errors(problems: Sequence[str]) -> str:
    """Return `1 error occurred:\\n\\t* ...\\n\\n` or `N errors occurred:...`.

    Source: the text of HashiCorp's go-multierror, as recorded.
    """
    if len(problems) == 1:
        return f"1 error occurred:\n\t* {problems[0]}\n\n"
    points = "\n\t".join(f"* {problem}" for problem in problems)
    return f"{len(problems)} errors occurred:\n\t{points}\n\n"


def format_warnings(notes: Sequence[str]) -> str:
    """Return `1 warning:\\n\\n* ...`, or "" without warnings."""
    if not notes:
        return ""
    plural = "" if len(notes) == 1 else "s"
    return f"{len(notes)} warning{plural}:\n" + "".join(f"\n* {note}" for note in notes)


def nested(heading: str, problems: Sequence[str]) -> list[str]:
    """Wrap a block's errors, if any, in one error for its parent."""
    return [f"{heading}: {format_errors(problems)}"] if problems else []
