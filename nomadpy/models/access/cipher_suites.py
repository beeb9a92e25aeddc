"""Translate `tls.tls_cipher_suites` from Go's names to OpenSSL's."""

import re

_SUPPORTED = {
    f"TLS_ECDHE_{key}_WITH_{go}": f"ECDHE-{key}-{openssl}"
    for key in ("ECDSA", "RSA")
    for go, openssl in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305", "CHACHA20-POLY1305"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
    )
}
_WEAK = re.compile(r"TLS_(RSA_WITH_\w+|ECDHE_(ECDSA|RSA)_WITH_\w+_CBC_SHA(256)?)")
"""Suites that Nomad accepts, but that lack forward secrecy or authenticated encryption."""


def openssl_ciphers(suites: str) -> str:
    """Return the cipher list for a comma-separated setting, or "" if it is empty. Weak suites are never enabled.

    Raises ValueError for an unknown name, or if no suite remains.
    """
    names = [name.strip() for name in suites.split(",") if name.strip()]
    choices = f"choose from {', '.join(_SUPPORTED)}"
    for name in names:
        if name not in _SUPPORTED and not _WEAK.fullmatch(name):
            raise ValueError(f"has the unknown suite {name!r}; {choices}")
    ciphers = [_SUPPORTED[name] for name in names if name in _SUPPORTED]
    if names and not ciphers:
        raise ValueError(f"has only weak suites, which are never enabled; {choices}")
    return ":".join(ciphers)
