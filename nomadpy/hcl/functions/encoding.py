"""Encoding and hash functions."""

import base64
import binascii
import csv
import hashlib
import json
from decimal import Decimal
from typing import Any
from urllib.parse import quote_plus

lazy from cryptography.hazmat.primitives.asymmetric import padding, rsa
lazy from cryptography.hazmat.primitives.serialization import load_pem_private_key

from nomadpy.hcl.functions.json_text import json_text
from nomadpy.hcl.functions.signature import Function, FunctionError, Parameter, text
from nomadpy.hcl.values import NUMBERS, ListOf, from_plain

_NAMESPACES = {
    "dns": "6ba7b810-9dad-11d1-80b4-00c04fd430c8",
    "url": "6ba7b811-9dad-11d1-80b4-00c04fd430c8",
    "oid": "6ba7b812-9dad-11d1-80b4-00c04fd430c8",
    "x500": "6ba7b814-9dad-11d1-80b4-00c04fd430c8",
}


def _base64_decode(value: str) -> str:
    try:
        # Line breaks are ignored, as in the output of `base64` and in heredocs.
        data = base64.b64decode(value.replace("\n", "").replace("\r", ""), validate=True)
    except (binascii.Error, ValueError) as cause:
        raise FunctionError("failed to decode base64 data") from cause
    try:
        return data.decode()
    except UnicodeDecodeError as cause:
        raise FunctionError(
            "the result of decoding the provided string is not valid UTF-8"
        ) from cause


def _json_decode(value: str) -> Any:
    def number(digits: str) -> Decimal:
        return NUMBERS.create_decimal(digits)

    try:
        return from_plain(json.loads(value, parse_int=number, parse_float=number))
    except (ValueError, ArithmeticError) as cause:
        raise FunctionError("the string is not valid JSON") from cause
    except RecursionError as cause:
        raise FunctionError("the input is nested too deeply") from cause


def _csv_decode(value: str) -> ListOf:
    try:
        rows = list(csv.reader(value.splitlines(keepends=True), strict=True))
    except csv.Error as cause:
        raise FunctionError("the string is not valid CSV") from cause
    if not rows:
        raise FunctionError("missing header line")
    head, *others = rows
    if len(set(head)) < len(head):
        raise FunctionError("the header line has a duplicate column name")
    if any(row and len(row) != len(head) for row in others):
        raise FunctionError("a row has a different number of fields than the header line")
    return ListOf(dict(zip(head, row, strict=True)) for row in others if row)


def _hash(name: str) -> Function:
    def run(value: str) -> str:
        return hashlib.new(name, value.encode(), usedforsecurity=False).hexdigest()

    return Function(name, run, (text("str"),))


def _uuid_v5(namespace: str, name: str) -> str:
    digits = _NAMESPACES.get(namespace, namespace).replace("-", "")
    try:
        space = bytes.fromhex(digits)
    except ValueError:
        space = b""
    if len(space) != 16:
        raise FunctionError("the namespace must be dns, url, oid, x500 or a UUID")
    digest = bytearray(hashlib.sha1(space + name.encode(), usedforsecurity=False).digest()[:16])
    digest[6] = digest[6] & 0x0F | 0x50
    digest[8] = digest[8] & 0x3F | 0x80
    hex_digest = digest.hex()
    return "-".join(
        (hex_digest[:8], hex_digest[8:12], hex_digest[12:16], hex_digest[16:20], hex_digest[20:])
    )


def _rsa_decrypt(value: str, key: str) -> str:
    try:
        data = base64.b64decode(value, validate=True)
    except (binascii.Error, ValueError) as cause:
        raise FunctionError("failed to decode input: cipher text must be base64-encoded") from cause
    try:
        private = load_pem_private_key(key.encode(), None)
        if not isinstance(private, rsa.RSAPrivateKey):
            raise FunctionError("the key is not an RSA key")
        return private.decrypt(data, padding.PKCS1v15()).decode()
    except (ValueError, TypeError) as cause:
        raise FunctionError("the ciphertext cannot be decrypted with this key") from cause


FUNCTIONS = [
    Function(
        "base64encode", lambda value: base64.b64encode(value.encode()).decode(), (text("str"),)
    ),
    Function("base64decode", _base64_decode, (text("str"),)),
    Function("jsonencode", json_text, (Parameter("val", nullable=True),)),
    Function("jsondecode", _json_decode, (text("str"),)),
    Function("csvdecode", _csv_decode, (text("str"),)),
    Function("urlencode", quote_plus, (text("str"),)),
    _hash("md5"),
    _hash("sha1"),
    _hash("sha256"),
    _hash("sha512"),
    Function("uuidv5", _uuid_v5, (text("namespace"), text("name"))),
    Function("rsadecrypt", _rsa_decrypt, (text("ciphertext"), text("privatekey")), steps=1000),
]
