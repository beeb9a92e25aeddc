"""The `bcrypt` password hashing function."""

import base64
from collections.abc import Callable
from decimal import Decimal

lazy import bcrypt as library

from nomadpy.hcl.functions.signature import Function, FunctionError, number, text, whole

_COST = 10
_MAX_COST = 12
"""Each increment doubles the time. This cost takes a quarter of a second."""
_STEPS = 20_000
_PLAIN = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_BCRYPT_ALPHABET = b"./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"


def bcrypt(random_bytes: Callable[[int], bytes]) -> Function:
    """Return the function. `random_bytes` generates its salts."""

    def run(password: str, *costs: Decimal) -> str:
        if len(costs) > 1:
            raise FunctionError("bcrypt() takes no more than two arguments")
        cost = whole(costs[0], "cost") if costs else _COST
        if cost < 4:
            # As in Go's bcrypt, a cost below the minimum means the default.
            cost = _COST
        if cost > _MAX_COST:
            raise FunctionError(f"the cost must be between 4 and {_MAX_COST}")
        if len(password.encode()) > 72:
            raise FunctionError("the password must not exceed 72 bytes")
        salt = base64.b64encode(random_bytes(16))[:22].translate(
            bytes.maketrans(_PLAIN, _BCRYPT_ALPHABET)
        )
        return library.hashpw(password.encode(), b"$2a$%02d$%s" % (cost, salt)).decode()

    return Function("bcrypt", run, (text("str"),), number("cost"), steps=_STEPS)
