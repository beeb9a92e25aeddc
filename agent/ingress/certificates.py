"""Keep the certificates that HAProxy serves: the servers' bundles, and the operator's file for `host_names`."""

import asyncio
import functools
import ssl
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

import msgspec

from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.envelope import QueryOptions, longest_wait_s
from nomadpy.models.network.certificates import Bundle, Bundles, BundlesRequest
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import web_certificates
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.files.atomic_file import replace_file
lazy from nomadpy.pki.web import placeholder_pem

log = logs.get(__name__)

WAIT_S = 300.0
SAVED = "bundles.json"
_CALL_TIMEOUT_S = 15.0


class Certificates:
    """The last bundles are saved, so that a restarted agent does not drop them while it waits for the servers."""

    def __init__(
        self, directory: Path, caller: Caller, proof: Callable[[], NodeProof], entropy: Entropy
    ) -> None:
        self._directory = directory
        self._caller = caller
        self._proof = proof
        self._entropy = entropy
        self._fetched: Bundles | None = None
        self._saved: Bundles | None = None
        self._errors: dict[str, str] = {}

    async def follow(self, changed: Callable[[], None]) -> NoReturn:
        """Watch the servers' bundles."""
        backoff = Backoff(self._entropy)
        while True:
            node, mark = self._proof(), self._fetched.mark if self._fetched else ""
            options = QueryOptions(
                min_index=int(bool(mark)), wait_ns=int(WAIT_S * 1e9), allow_stale=True
            )
            request = BundlesRequest(
                node_id=node.node_id, secret_id=node.secret_id, mark=mark, options=options
            )
            try:
                reply = await self._caller.call(
                    web_certificates.BUNDLES,
                    request,
                    timeout_s=longest_wait_s(WAIT_S) + _CALL_TIMEOUT_S,
                )
            except NomadError as error:
                log.warning("failed to fetch ingress certificates", error=error.message)
                await asyncio.sleep(backoff.next_s())
                continue
            backoff.reset()
            if reply.mark != mark:
                self._fetched = reply
                changed()

    def usable(self, own: list[Bundle]) -> tuple[Bundles, list[str]]:
        """Return the servers' bundles and `own`, and why some were left out. Blocking.

        One certificate that OpenSSL rejects would otherwise fail the configuration of every route.
        """
        current, known = self._current(), self._errors
        self._errors, good, problems = {}, [], []
        for bundle in (*own, *current.bundles):
            pem = bundle.pem
            error = self._errors[pem] = known[pem] if pem in known else self._load_error(pem)
            if error:
                problems.append(f"a certificate is unusable: {error}\n{bundle.host_names[0]}")
            else:
                good.append(bundle)
        served = {name for bundle in good for name in bundle.host_names}
        waiting = [
            name
            for name in current.challenge_hosts
            if served.isdisjoint((name, f"*.{name.partition('.')[2]}"))
        ]
        if waiting:
            # Behind a proxy that redirects HTTP, even the first challenge needs a TLS handshake.
            good.append(Bundle(host_names=waiting, pem=self._placeholder))
        return msgspec.structs.replace(current, bundles=good), problems

    @functools.cached_property
    def _placeholder(self) -> str:
        return placeholder_pem()

    def forget(self) -> None:
        """Delete the keys, once no route needs them."""
        self._fetched, self._saved = None, Bundles()
        (self._directory / SAVED).unlink(missing_ok=True)

    def _current(self) -> Bundles:
        path, fetched = self._directory / SAVED, self._fetched
        if fetched is not None and fetched is not self._saved:
            replace_file(path, msgspec.json.encode(fetched), 0o600)
            self._saved = fetched
        if self._saved is None:
            try:
                self._saved = msgspec.json.decode(path.read_bytes(), type=Bundles)
            except FileNotFoundError, msgspec.DecodeError:
                self._saved = Bundles()
        return self._saved

    def _load_error(self, pem: str) -> str:
        with tempfile.NamedTemporaryFile("w", dir=self._directory) as file:
            file.write(pem)
            file.flush()
            try:
                ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(file.name, password="")
            except ssl.SSLError as error:
                return str(error.reason or "it is not a PEM certificate followed by its key")
        return ""
