"""Keep the certificate that a renewal replaces, in case the clock was ahead.

A client whose certificate is not valid yet cannot connect to request another, so it goes back to the previous one. It keeps
the newer one too, because the clock may instead be behind now.
"""

from pathlib import Path

from msgspec.structs import replace

from nomadpy.pki.tls import TLSMaterial
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.atomic_file import replace_file

log = logs.get(__name__)

_PREVIOUS = ".previous"
_NEXT = ".next"


def keep_spare(material: TLSMaterial, now_ns: int) -> None:
    """Copy the certificate, which is about to be replaced. Raises OSError."""
    suffix = _NEXT if now_ns < material.not_before_ns else _PREVIOUS
    file = material.certificate_file
    replace_file(Path(f"{file}{suffix}"), file.read_bytes(), 0o644)


def use_spare(material: TLSMaterial, now_ns: int) -> bool:
    """If the certificate is not valid now but a spare is, install that. Returns whether it did."""
    if material.not_before_ns <= now_ns <= material.not_after_ns:
        return False
    file = material.certificate_file
    spare = Path(f"{file}{_PREVIOUS if now_ns < material.not_before_ns else _NEXT}")
    try:
        replace(material, certificate_file=spare).read_again(now_ns=now_ns)
    except ConfigError:
        return False
    try:
        keep_spare(material, now_ns)
        replace_file(file, spare.read_bytes(), 0o644)
    except OSError as error:
        log.warning("cannot install the spare certificate", file=str(spare), error=str(error))
        return False
    log.warning("the certificate is not valid at this time; using a spare", file=str(spare))
    return True
