"""Function signatures, argument checking, and calls."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from nomadpy.hcl.values import ANY, BOOL, NUMBER, STRING, ConversionError, Type, convert, kind_of

ANY_LIST = Type("list", ANY)
TEXT_LIST = Type("list", STRING)
ANY_SET = Type("set", ANY)


class FunctionError(ValueError):
    """A function call failed. The message is a clause that completes a sentence.

    It never includes an argument, because arguments may come from secret variables.
    """


class ArgumentError(Exception):
    """An argument is invalid. position: its zero-based index. missing: too few arguments were passed."""

    def __init__(
        self, text: str, position: int, summary: str = "Invalid function argument"
    ) -> None:
        super().__init__(text)
        self.position = position
        self.summary = summary

    @property
    def missing(self) -> bool:
        """Whether an argument is missing."""
        return self.summary == "Not enough function arguments"


class Parameter(NamedTuple):
    """A function parameter. The argument is converted to `type`."""

    name: str
    type: Type = ANY
    nullable: bool = False


class Function(NamedTuple):
    """A function and its signature.

    parameters: the required parameters. rest: the variadic parameter. bounded: `run` accepts limit=, the maximum
    number of characters to produce.
    """

    name: str
    run: Callable[..., Any]
    parameters: tuple[Parameter, ...] = ()
    rest: Parameter | None = None
    bounded: bool = False
    steps: int = 0
    """The cost of a call, excluding the size of its arguments (nomadpy/hcl/budget.py)."""

    def call(self, values: Sequence[Any], limit: int) -> Any:
        """Call the function. Raises ArgumentError, FunctionError or ConversionError."""
        expected = len(self.parameters)
        if len(values) < expected:
            missing = self.parameters[len(values)].name
            raise ArgumentError(
                f'Function "{self.name}" expects {expected} argument(s). Missing value for "{missing}".',
                len(values),
                "Not enough function arguments",
            )
        if len(values) > expected and self.rest is None:
            raise ArgumentError(
                f'Function "{self.name}" expects only {expected} argument(s).',
                expected,
                "Too many function arguments",
            )
        arguments = [
            _argument(value, self.parameters[at] if at < expected else self.rest, at)
            for at, value in enumerate(values)
        ]
        return self.run(*arguments, limit=limit) if self.bounded else self.run(*arguments)


def _argument(value: Any, parameter: Parameter | None, at: int) -> Any:
    assert parameter is not None  # the caller checked the count
    if value is None:
        if parameter.nullable:
            return None
        raise ArgumentError(
            f'Invalid value for "{parameter.name}" parameter: argument must not be null.', at
        )
    try:
        return convert(value, parameter.type)
    except ConversionError as cause:
        expected = parameter.type.kind
        raise ArgumentError(
            f'Invalid value for "{parameter.name}" parameter: {expected} required, but have {kind_of(value)}.',
            at,
        ) from cause


def text(name: str) -> Parameter:
    """Return a string parameter."""
    return Parameter(name, STRING)


def number(name: str) -> Parameter:
    """Return a number parameter."""
    return Parameter(name, NUMBER)


def flag(name: str) -> Parameter:
    """Return a Boolean parameter."""
    return Parameter(name, BOOL)


def whole(value: Any, what: str = "number") -> int:
    """Convert a number to an integer. Raises FunctionError if it has a fractional part."""
    if value != value.to_integral_value() or abs(value) > 1 << 63:
        raise FunctionError(f"{what} must be a whole number")
    return int(value)
