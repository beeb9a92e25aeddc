"""Choose which entries of an output directory are kept, and explain why the others are left out. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from nomadpy.models.jobs.run_files import MAX_BYTES, MAX_FILES

_MAX_LINK_HOPS = 8
_NAMES_SHOWN = 3
_NAME_CHARACTERS = 80


class Omissions:
    """The entries that are left out, by cause."""

    def __init__(self) -> None:
        self._losses: dict[str, list[str]] = {}
        self._others: dict[str, list[str]] = {}

    def add(self, name: str, cause: str, *, loses_data: bool = True) -> None:
        """loses_data: False if the entry has no contents, or they are kept under another name."""
        (self._losses if loses_data else self._others).setdefault(cause, []).append(name)

    @property
    def loses_data(self) -> bool:
        """Whether the result lacks something that the task meant to return."""
        return bool(self._losses)

    def describe(self) -> tuple[str, ...]:
        """Return a sentence for each cause, losses first."""
        causes = [*sorted(self._losses.items()), *sorted(self._others.items())]
        return tuple(f"left out {_some_of(names)}: {cause}" for cause, names in causes)


@dataclass
class Tree:
    """An output directory's entries with valid names. sizes: of regular files. links: their targets, as written."""

    sizes: dict[str, int] = field(default_factory=dict)
    links: dict[str, str] = field(default_factory=dict)
    directories: set[str] = field(default_factory=set)
    omissions: Omissions = field(default_factory=Omissions)


@dataclass
class Selection:
    """sizes: the regular files to store. aliases: for each link that is kept, the one of those that it copies."""

    sizes: dict[str, int]
    aliases: dict[str, str]
    omissions: Omissions


def select(tree: Tree, max_files: int, own_paths: Sequence[str]) -> Selection:
    """Keep what fits: regular files before links, and those near the top first.

    own_paths: the absolute paths by which a task can know the directory.
    """
    kept = Selection({}, {}, tree.omissions)
    free_bytes = MAX_BYTES
    for name in (*sorted(tree.sizes, key=_shallow_first), *sorted(tree.links, key=_shallow_first)):
        is_link = name in tree.links
        source = _resolve(tree, name, own_paths) if is_link else name
        if source in tree.directories:
            cause = "a link to a directory is not kept, but that directory's files are"
            kept.omissions.add(name, cause, loses_data=False)
        elif source not in tree.sizes or (is_link and source not in kept.sizes):
            kept.omissions.add(name, "a link must lead to another output; copy the file instead")
        elif cause := _limit_problem(kept, tree.sizes[source] - free_bytes, max_files):
            kept.omissions.add(name, cause, loses_data=not is_link)
        else:
            free_bytes -= tree.sizes[source]
            if is_link:
                kept.aliases[name] = source
            else:
                kept.sizes[name] = tree.sizes[name]
    return kept


def _limit_problem(kept: Selection, excess_bytes: int, max_files: int) -> str:
    if len(kept.sizes) + len(kept.aliases) >= max_files:
        scope = ", which is the limit for a job with this many instances"
        return f"there are more than {max_files} files{scope if max_files < MAX_FILES else ''}; put them in an archive"
    if excess_bytes > 0:
        return f"the outputs exceed the limit of {MAX_BYTES >> 30} GiB; write large results to a volume"
    return ""


def _resolve(tree: Tree, link: str, own_paths: Sequence[str]) -> str | None:
    """Return the name that a link leads to, or None if it leaves the directory or loops.

    This consults only the listing, so no link can make the agent open anything but a listed regular file.
    """
    resolved: list[str] = []
    pending = link.split("/")
    hops = 0
    while pending:
        part = pending.pop(0)
        if part == "..":
            if not resolved:
                return None
            resolved.pop()
        elif (target := tree.links.get("/".join([*resolved, part]))) is not None:
            hops += 1
            if target.startswith("/"):
                top = next((path for path in own_paths if f"{target}/".startswith(f"{path}/")), "")
                if not top:
                    return None
                resolved.clear()
                target = target.removeprefix(top)
            if hops > _MAX_LINK_HOPS:
                return None
            pending[:0] = [name for name in target.split("/") if name not in ("", ".")]
        else:
            resolved.append(part)
            if pending and "/".join(resolved) not in tree.directories:
                return None
    return "/".join(resolved)


def _shallow_first(name: str) -> tuple[int, str]:
    return name.count("/"), name


def _some_of(names: list[str]) -> str:
    shown = ", ".join(
        repr(name if len(name) <= _NAME_CHARACTERS else f"{name[:_NAME_CHARACTERS]}...")
        for name in sorted(names)[:_NAMES_SHOWN]
    )
    others = len(names) - _NAMES_SHOWN
    return f"{shown} and {others} more" if others > 0 else shown
