"""The syntax tree for strict HCL2: expressions, and bodies of attributes and blocks.

`start` and `end` are offsets into the source. `head` is the end of the range used to identify an expression in
argument errors.
"""

from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True)
class Node:
    """The base class for expression nodes."""

    start: int
    end: int

    @property
    def head(self) -> int:
        """Where the first part of the expression ends."""
        return self.end


@dataclass(slots=True)
class Literal(Node):
    """A number, a bool, null, or a string without interpolation."""

    value: Any


@dataclass(slots=True)
class Template(Node):
    """A string with interpolations and directives."""

    parts: list[Node]


@dataclass(slots=True)
class Wrapped(Node):
    """`${inner}`. A template that consists of a single interpolation is just this node, and preserves the value's type."""

    inner: Node


@dataclass(slots=True)
class TemplateIf(Node):
    """`%{ if }`, `%{ else }`, `%{ endif }`."""

    condition: Node
    yes: Template
    no: Template


@dataclass(slots=True)
class TemplateFor(Node):
    """`%{ for }`, `%{ endfor }`."""

    key: str
    value: str
    collection: Node
    body: Template


@dataclass(slots=True)
class Step:
    """One `.name` or `[key]` step after a name, with a literal key."""

    key: Any
    start: int
    end: int
    is_attribute: bool


@dataclass(slots=True)
class Traversal(Node):
    """A name followed by steps, such as `local.ports[0]`. The root may be a runtime variable."""

    root: str
    root_end: int
    steps: list[Step] = field(default_factory=list)


@dataclass(slots=True)
class Access(Node):
    """One step applied to an arbitrary expression."""

    source: Node
    step: Step


@dataclass(slots=True)
class Index(Node):
    """`source[key]` with a computed key. `at` is the offset of the opening bracket."""

    source: Node
    key: Node
    at: int


@dataclass(slots=True)
class Item(Node):
    """The current element in a splat expression."""


@dataclass(slots=True)
class Splat(Node):
    """`source[*].rest` and `source.*.rest`; `each` is evaluated with every element as the Item."""

    source: Node
    each: Node


@dataclass(slots=True)
class Parentheses(Node):
    """An expression in parentheses."""

    inner: Node


@dataclass(slots=True)
class Unary(Node):
    """`-x` and `!x`."""

    operator: str
    operand: Node


@dataclass(slots=True)
class Binary(Node):
    """Arithmetic, comparison and logic."""

    operator: str
    left: Node
    right: Node

    @property
    def head(self) -> int:
        return self.left.head


@dataclass(slots=True)
class Conditional(Node):
    """`condition ? yes : no`."""

    condition: Node
    yes: Node
    no: Node

    @property
    def head(self) -> int:
        return self.condition.head


@dataclass(slots=True)
class Call(Node):
    """`name(arguments)`.

    `opened` is the offset after the opening parenthesis; `closed` is the offset of the closing one.
    """

    name: str
    arguments: list[Node]
    expands: bool
    opened: int
    closed: int

    @property
    def head(self) -> int:
        return self.opened


@dataclass(slots=True)
class Items(Node):
    """`[a, b]`."""

    items: list[Node]

    @property
    def head(self) -> int:
        return self.start + 1


@dataclass(slots=True)
class Fields(Node):
    """`{ key = value }`."""

    entries: list[tuple[Node, Node]]

    @property
    def head(self) -> int:
        return self.start + 1


@dataclass(slots=True)
class For(Node):
    """`[for ...]` and `{for ...}`. Only the second form has a `result_key`."""

    key: str
    value: str
    collection: Node
    result_key: Node | None
    result: Node
    groups: bool
    condition: Node | None

    @property
    def head(self) -> int:
        return self.start + 1


@dataclass(slots=True)
class Attribute:
    """`name = value`."""

    name: str
    start: int
    end: int
    value: Node


@dataclass(slots=True)
class Label:
    """A block label."""

    text: str
    start: int
    end: int


@dataclass(slots=True)
class Block:
    """`type "label" { body }`. `opened` is the offset of the opening brace."""

    type: str
    start: int
    end: int
    labels: list[Label]
    opened: int
    body: Body


@dataclass(slots=True)
class Body:
    """Attributes by name, and blocks in source order. `closed` is the offset of the closing brace."""

    attributes: dict[str, Attribute] = field(default_factory=dict)
    blocks: list[Block] = field(default_factory=list)
    closed: int = 0
