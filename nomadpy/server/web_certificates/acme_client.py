"""Order one certificate from an ACME server (RFC 8555). Blocking; imported only if `server.acme` is set."""

from __future__ import annotations

import datetime
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import requests
from acme import challenges, client, errors, messages
from josepy.errors import Error as JoseError
from josepy.jwa import ES256
from josepy.jwk import JWK, JWKEC

from nomadpy import __version__
from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.pki.pem import plain_path
from nomadpy.pki.web import KeyPair, key_pair, new_key, signing_request
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.web_certificates.order_error import OrderError

log = logs.get(__name__)

REQUEST_TIMEOUT_S = 15
VALIDATION_S = 90
NONCE_TRIES = 5
RATE_LIMIT_S = 3600.0
"""The delay after a rate limit without a Retry-After header."""


class _Network(client.ClientNetwork):
    """Stops at the next request once `canceled` is set, and keeps the last response for its Retry-After header."""

    def __init__(self, key: JWK, ca_file: str, canceled: threading.Event) -> None:
        verify: Any = plain_path(ca_file) or True
        super().__init__(
            key,
            alg=ES256,
            verify_ssl=verify,
            user_agent=f"nomadpy/{__version__}",
            timeout=REQUEST_TIMEOUT_S,
        )
        self.last: requests.Response | None = None
        self._canceled = canceled
        self.session.hooks["response"].append(self._remember)

    def post(self, *args: Any, **kwargs: Any) -> requests.Response:
        """The library retries a rejected nonce only once."""
        tries = 0
        while not self._canceled.is_set():
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                tries += 1
                if error.code != "badNonce" or tries == NONCE_TRIES:
                    raise
        raise OrderError("the server is no longer the leader")

    def _remember(self, response: requests.Response, **_: Any) -> None:
        self.last = response


def order_certificate(
    settings: AcmeBlock, account_key_pem: bytes, host_name: str, canceled: threading.Event
) -> KeyPair:
    """Register the account if needed, pass a challenge, and return a certificate with a new key. Raises OrderError."""
    account_key = JWKEC.load(account_key_pem)
    network = _Network(account_key, settings.ca_file, canceled)
    try:
        with network.session:
            acme = client.ClientV2(
                client.ClientV2.get_directory(settings.directory, network), network
            )
            _register(acme, settings, account_key)
            return _order(acme, settings, account_key, host_name)
    except errors.ValidationError as failure:
        failed = (one.error for authz in failure.failed_authzrs for one in authz.body.challenges)
        reason = next(filter(None, failed)).detail
        raise OrderError(f"validation failed: {reason}") from None
    except errors.IssuanceError as failure:
        raise OrderError(f"the CA did not issue it: {failure.error.detail}") from None
    except errors.TimeoutError:
        raise OrderError(f"the CA did not finish within {VALIDATION_S}s") from None
    except messages.Error as problem:
        reason = f"the CA rejected the request: {problem.detail or problem.typ}"
        raise OrderError(reason, wait_s=_retry_after_s(network.last)) from None
    except requests.exceptions.SSLError:
        raise OrderError(
            "the ACME server is not trusted; check server.acme.ca_file or the cluster setting acme.ca_pem"
        ) from None
    except InvalidRequestError as cause:
        raise OrderError(f"the CA returned an unusable certificate: {cause.message}") from None
    except (errors.Error, JoseError, OSError, ValueError, KeyError) as cause:
        reason = f"the request to {settings.directory} failed ({type(cause).__name__})"
        raise OrderError(reason, wait_s=_retry_after_s(network.last)) from None


def _register(acme: client.ClientV2, settings: AcmeBlock, key: JWK) -> None:
    binding = None
    if settings.eab_key_id:
        binding = messages.ExternalAccountBinding.from_data(
            key.public_key(), settings.eab_key_id, settings.eab_hmac_key, acme.directory
        )
    request = messages.NewRegistration.from_data(
        email=settings.email or None,
        terms_of_service_agreed=settings.accept_terms,
        external_account_binding=binding,
    )
    try:
        acme.new_account(request)
    except errors.ConflictError as exists:
        acme.net.account = messages.RegistrationResource(
            uri=exists.location, body=messages.Registration()
        )


def _order(acme: client.ClientV2, settings: AcmeBlock, account_key: JWK, host_name: str) -> KeyPair:
    key_pem = new_key()
    order = acme.new_order(signing_request(key_pem, host_name))
    uses_dns = settings.challenge == "dns-01" or host_name.startswith("*.")
    kind = challenges.DNS01 if uses_dns else challenges.HTTP01
    with ExitStack() as records:
        for authorization in order.authorizations:
            if authorization.body.status == messages.STATUS_VALID:
                continue
            offered = [one for one in authorization.body.challenges if isinstance(one.chall, kind)]
            if not offered:
                raise OrderError(f"the CA does not offer the {kind.typ} challenge for this name")
            response, value = offered[0].chall.response_and_validation(account_key)
            if uses_dns:
                record = f"_acme-challenge.{host_name.removeprefix('*.')}."
                records.enter_context(_published(settings, record, value))
            acme.answer_challenge(offered[0], response)
        deadline = _library_time() + datetime.timedelta(seconds=VALIDATION_S)
        order = acme.poll_and_finalize(order, deadline)
    return key_pair(order.fullchain_pem.encode(), key_pem)


@contextmanager
def _published(settings: AcmeBlock, record: str, value: str) -> Iterator[None]:
    try:
        if problem := _run_hook(settings, "present", record, value):
            raise OrderError(f"the DNS hook {problem}; see the leader's log")
        yield
    finally:
        _run_hook(settings, "cleanup", record, value)


def _run_hook(settings: AcmeBlock, action: str, record: str, value: str) -> str:
    """Return what went wrong, or "". The hook's output is discarded, because it may contain the DNS provider's credentials."""
    timeout_s = settings.dns_hook_timeout / 1e9
    try:
        code = subprocess.run(
            [*settings.dns_hook, action, record, value],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            timeout=timeout_s,
            check=False,
        ).returncode
        problem = f"exited with code {code}" if code else ""
    except subprocess.TimeoutExpired:
        problem = f"timed out after {timeout_s:g}s"
    except OSError as cause:
        problem = f"could not run: {cause.strerror}"
    if problem:
        log.warning(
            "DNS hook failed",
            program=settings.dns_hook[0],
            action=action,
            record=record,
            error=problem,
        )
    return problem


def _retry_after_s(response: requests.Response | None) -> float:
    if response is None or response.status_code not in (429, 503):
        return 0.0
    default_s = int(RATE_LIMIT_S) if response.status_code == 429 else 0
    return (client.ClientV2.retry_after(response, default_s) - _library_time()).total_seconds()


def _library_time() -> datetime.datetime:
    """The library compares deadlines with naive local time."""
    return datetime.datetime.now()  # noqa: DTZ005, TID251
