"""Template functions for strings, encodings, and hashes.

Data that is not valid UTF-8, such as a decoded keystore, is preserved byte for byte using surrogate escapes, as
Python does for filenames.
"""

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Callable
from typing import Any

from nomadpy.jobspec.template.inputs import TemplateError
from nomadpy.runtime import regexp

_WORD = re.compile(r"([^\W\d_])([\w']*)")
MAX_INDENT = 1000


def to_bytes(text: str) -> bytes:
    """Encode as UTF-8, restoring surrogate-escaped bytes."""
    return text.encode("utf-8", "surrogateescape")


def to_text(data: bytes) -> str:
    """The inverse of `to_bytes`."""
    return data.decode("utf-8", "surrogateescape")


def to_lower(text: str) -> str:
    """Convert one character at a time, as Go does."""
    return text.lower() if text.isascii() else "".join(char.lower()[0] for char in text)


def to_upper(text: str) -> str:
    """Convert one character at a time, as Go does. `ß` is unchanged, because it has no single-character uppercase."""
    if text.isascii():
        return text.upper()
    return "".join(upper if len(upper := char.upper()) == 1 else char for char in text)


def to_title(text: str) -> str:
    return _WORD.sub(lambda match: match[1].title() + match[2], text)


def trim(cutset: str, text: str) -> str:
    return text.strip(cutset) if cutset else text


def trim_prefix(prefix: str, text: str) -> str:
    return text.removeprefix(prefix)


def trim_suffix(suffix: str, text: str) -> str:
    return text.removesuffix(suffix)


def trim_space(text: str) -> str:
    return text.strip()


def split(separator: str, text: str) -> list[str]:
    text = text.strip()
    if not text:
        return []
    return text.split(separator) if separator else list(text)


def split_to_map(pairs: str, keys: str, text: str) -> dict[str, str]:
    """Parse a string such as `a:1,b:2` into a map. Parts without the key separator are skipped."""
    mapping: dict[str, str] = {}
    for part in split(pairs, text):
        key, separator, value = part.partition(keys) if keys else (part, "", "")
        if separator:
            mapping[key] = value
    return mapping


def join(separator: str, parts: Any) -> str:
    if not isinstance(parts, list | tuple) or not all(isinstance(part, str) for part in parts):
        raise TemplateError("join: expected a list of strings")
    return separator.join(parts)


def replace_all(old: str, new: str, text: str) -> str:
    return text.replace(old, new)


def indent(spaces: int, text: str) -> str:
    if not 0 <= spaces <= MAX_INDENT:
        raise TemplateError(f"indent: expected 0 to {MAX_INDENT} spaces")
    return "".join(
        f"{' ' * spaces}{line}" if line != "\n" else line
        for line in re.findall(r"[^\n]*\n|[^\n]+", text)
    )


def regex_match(pattern: str, text: str) -> bool:
    return bool(_compiled(pattern).search(text))


def regex_replace_all(pattern: str, new: str, text: str) -> str:
    """Replace by Go's rules: `$1`, `${name}`, and `$$` for a dollar sign."""
    return "".join(regexp.replaced(_compiled(pattern), text, new))


def base64_encode(text: str) -> str:
    return base64.b64encode(to_bytes(text)).decode()


def base64_decode(text: str) -> str:
    return _decoded("base64Decode", text, binascii.BASE64_ALPHABET)


def base64_url_encode(text: str) -> str:
    return base64.urlsafe_b64encode(to_bytes(text)).decode()


def base64_url_decode(text: str) -> str:
    return _decoded("base64URLDecode", text, binascii.URLSAFE_BASE64_ALPHABET)


def sha256_hex(text: str) -> str:
    return hashlib.sha256(to_bytes(text)).hexdigest()


def md5sum(text: str) -> str:
    return hashlib.md5(to_bytes(text), usedforsecurity=False).hexdigest()


def hmac_sha256_hex(message: str, key: str) -> str:
    return hmac.new(to_bytes(key), to_bytes(message), hashlib.sha256).hexdigest()


def _decoded(name: str, text: str, alphabet: bytes) -> str:
    stripped = text.replace("\n", "").replace("\r", "")
    try:
        return to_text(binascii.a2b_base64(to_bytes(stripped), strict_mode=True, alphabet=alphabet))
    except binascii.Error as cause:
        raise TemplateError(f"{name}: the input is not valid base64") from cause


def _compiled(pattern: str) -> Any:
    try:
        return regexp.with_groups(pattern)
    except ValueError as cause:
        raise TemplateError("invalid RE2 regular expression") from cause


FUNCTIONS: dict[str, Callable[..., Any]] = {
    "toLower": to_lower,
    "toUpper": to_upper,
    "toTitle": to_title,
    "trim": trim,
    "trimPrefix": trim_prefix,
    "trimSuffix": trim_suffix,
    "trimSpace": trim_space,
    "split": split,
    "join": join,
    "replaceAll": replace_all,
    "indent": indent,
    "regexMatch": regex_match,
    "regexReplaceAll": regex_replace_all,
    "base64Encode": base64_encode,
    "base64Decode": base64_decode,
    "base64URLEncode": base64_url_encode,
    "base64URLDecode": base64_url_decode,
    "sha256Hex": sha256_hex,
    "md5sum": md5sum,
    "hmacSHA256Hex": hmac_sha256_hex,
}
