"""Renew this agent's cluster-issued certificate before it expires (tls.auto_renew).

The key is reused, so renewal atomically replaces a single file and a crash cannot separate a
certificate from its key. A new certificate must pass the startup checks before it replaces the
old one.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable

import msgspec
from cryptography import x509

from nomadpy.config.addresses import split_host_port
from nomadpy.config.interfaces import SERVICES, HostNetwork
from nomadpy.daemon.certificates.spares import keep_spare, use_spare
from nomadpy.models.cluster.joining import Renewal
from nomadpy.pki.issuing import read_pem
from nomadpy.pki.requests import Names, names_of_certificate, signing_request
from nomadpy.pki.tls import TLSMaterial
from nomadpy.raft.storage.file_operations import RealFiles
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import joining
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.clock_jumps import sleep_unless_jump
from nomadpy.runtime.units import CLOCK_TOLERANCE, SECOND

log = logs.get(__name__)

LOOK_S = 3600.0
"""The maximum sleep, because there is no notification when the host suspends or its clock is
changed.
"""
RETRY_S = 60.0
ANSWER_S = 15.0


def due_in_s(begins_ns: int, ends_ns: int, now_ns: int) -> float:
    """Return the seconds until renewal, which is due after two thirds of the certificate's lifetime."""
    return (begins_ns + (ends_ns - begins_ns) * 2 // 3 - now_ns) / SECOND


def _is_postdated(material: TLSMaterial, now_ns: int) -> bool:
    """Whether the certificate is from the future. If its CA is too, the clock is wrong now, and no renewal would help."""
    return now_ns < material.not_before_ns and any(
        ca.not_valid_before_utc.timestamp() * SECOND <= now_ns
        for ca in x509.load_pem_x509_certificates(material.ca_pem.encode())
    )


class CertificateRenewal:
    """Keeps one agent's certificate current. `run` runs until canceled."""

    def __init__(
        self,
        caller: Caller,
        material: Callable[[], TLSMaterial],
        reload: Callable[[], object],
        clock: Clock,
        network: HostNetwork | None = None,
    ) -> None:
        """material: the TLS material in use. reload: reloads the files, raising ConfigError if they are unusable.

        network: the addresses that the certificate must cover; None keeps its current names.
        """
        self._network = network
        self._caller = caller
        self._material = material
        self._reload = reload
        self._clock = clock

    async def run(self) -> None:
        """Renew immediately if the host's address has changed, and then whenever renewal is due."""
        await self._follow_address()
        while True:
            material = self._material()
            now_ns = self._clock.now_ns()
            wait_s = due_in_s(material.not_before_ns, material.not_after_ns, now_ns)
            if wait_s > 0 and not _is_postdated(material, now_ns):
                await sleep_unless_jump(self._clock, min(wait_s, LOOK_S))
                continue
            try:
                if use_spare(material, now_ns):
                    self._reload()
                else:
                    await self.renew()
            except (NomadError, OSError) as error:
                left_s = (material.not_after_ns - self._clock.now_ns()) / SECOND
                log.warning(
                    "certificate renewal failed; retrying",
                    error=str(error),
                    expires_in_s=int(left_s),
                )
                await asyncio.sleep(max(1.0, min(RETRY_S, left_s / 10)))

    async def _follow_address(self) -> None:
        """Succeeds at most once, because the servers may withhold an address, such as a server's from a client."""
        backoff = Backoff(first_s=1.0, most_s=RETRY_S / 4)
        while True:
            try:
                current = names_of_certificate(read_pem(self._material().certificate_file))
                if self._names_to_request(current) != current:
                    await self.renew()
            except (NomadError, OSError) as error:
                log.warning("certificate does not cover the new address yet", error=str(error))
                await asyncio.sleep(backoff.next_s())
            else:
                return

    def _names_to_request(self, current: Names) -> Names:
        """Return the names to request. They stay the same while they cover the advertised addresses."""
        if self._network is None:
            return current
        advertised = {split_host_port(self._network.advertise(service))[0] for service in SERVICES}
        dns, ips = self._network.certificate_names()
        if advertised & {*dns, *ips} <= {*current.dns, *current.ips}:
            return current
        return Names(dns=tuple(dict.fromkeys((*current.dns, *dns))), ips=ips)

    async def renew(self) -> None:
        """Request and install a new certificate. Raises NomadError or OSError, keeping the old one."""
        material = self._material()
        key = read_pem(material.key_file)
        names = self._names_to_request(names_of_certificate(read_pem(material.certificate_file)))
        reply = await self._caller.call(
            joining.RENEW, Renewal(signing_request=signing_request(key, names)), timeout_s=ANSWER_S
        )
        self._replace(material, reply.certificate)
        self._reload()
        log.info("certificate renewed", file=str(material.certificate_file))

    def _replace(self, material: TLSMaterial, certificate: bytes) -> None:
        target = material.certificate_file
        temp_path = target.with_suffix(".new")
        try:
            with temp_path.open("wb") as file:
                file.write(certificate)
                file.flush()
                os.fsync(file.fileno())
            temp_path.chmod(0o644)
            # A server that lags behind may have signed with a CA that this agent does not trust.
            candidate = msgspec.structs.replace(self._material(), certificate_file=temp_path)
            renewed = candidate.read_again(now_ns=self._clock.now_ns())
            if abs(renewed.not_before_ns - material.not_before_ns) > CLOCK_TOLERANCE:
                keep_spare(material, self._clock.now_ns())
            temp_path.replace(target)
            # After a CA rotation, a power failure must not bring back the old certificate.
            RealFiles().sync_directory(str(target.parent))
        finally:
            with contextlib.suppress(FileNotFoundError):
                temp_path.unlink()
