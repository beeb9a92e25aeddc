"""Order one certificate from an ACME server (RFC 8555). Blocking; imported only if `server.acme` is set."""

import datetime
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import requests
from acme import challenges, client, errors, messages
from josepy.errors import Error as JoseError
from josepy.json_util import field
from josepy.jwa import ES256
from josepy.jwk import JWK, JWKEC

from nomadpy import __version__
from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.pki.pem import plain_path
from nomadpy.pki.web import KeyPair, key_pair, new_key, signing_request
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.network.http_proxy import route
from nomadpy.runtime.network.requests_proxy import follow_proxy_rule
from nomadpy.server.networking.web_certificates.order_error import ChallengeError, OrderError
from nomadpy.server.networking.web_certificates.renewal_info import certificate_id

log = logs.get(__name__)

REQUEST_TIMEOUT_S = 15
VALIDATION_S = 1800
"""Some CAs take many minutes, and an abandoned order still counts against their rate limits."""
_MAX_POLL_S = 60.0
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
        self._polls: Counter[str] = Counter()
        follow_proxy_rule(self.session)
        self.session.hooks["response"].append(self._remember)

    def post(self, *args: Any, **kwargs: Any) -> requests.Response:
        """The library retries a rejected nonce only once, and gives up on an order if one poll fails."""
        tries, is_poll = 0, args[1:2] == (None,)
        while not self._canceled.wait(self._poll_delay_s(args[0]) if is_poll else 0):
            tries += 1
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                is_temporary = error.code == "badNonce" or (
                    is_poll and error.code == "serverInternal"
                )
                if not is_temporary or tries == NONCE_TRIES:
                    raise
            except errors.ClientError, OSError, ValueError:
                if not is_poll or tries == NONCE_TRIES:
                    raise
        raise OrderError("the server is no longer the leader")

    def _poll_delay_s(self, url: str) -> float:
        """The library polls every second, however long the CA takes."""
        self._polls[url] += 1
        return min(max(0, self._polls[url] - 3), _MAX_POLL_S)

    def _remember(self, response: requests.Response, **_: Any) -> None:
        self.last = response


class _Replacement(messages.NewOrder):
    replaces: str = field("replaces")


class _Client(client.ClientV2):
    """Names the certificate that an order replaces, which exempts it from some rate limits (RFC 9773, section 5)."""

    replaces = ""

    def _post(self, *args: Any, **kwargs: Any) -> requests.Response:
        url, body = args[:2]
        if self.replaces and isinstance(body, messages.NewOrder):
            try:
                return super()._post(
                    url, _Replacement(identifiers=body.identifiers, replaces=self.replaces)
                )
            except errors.Error as error:
                # The certificate was already replaced, or belongs to another account or CA.
                if isinstance(error, messages.Error) and error.code == "rateLimited":
                    raise
        return super()._post(*args, **kwargs)


def order_certificate(
    settings: AcmeBlock,
    account_key_pem: bytes,
    host_name: str,
    canceled: threading.Event,
    replaces_pem: str = "",
) -> KeyPair:
    """Register the account if needed, pass a challenge, and return a certificate with a new key. Raises OrderError."""
    account_key = JWKEC.load(account_key_pem)
    network = _Network(account_key, settings.ca_file, canceled)
    try:
        with network.session:
            acme = _Client(_Client.get_directory(settings.directory, network), network)
            if replaces_pem and "renewalInfo" in acme.directory.to_partial_json():
                acme.replaces = certificate_id(replaces_pem)
            _register(acme, settings, account_key)
            return _order(acme, settings, account_key, host_name)
    except errors.ValidationError as failure:
        failed = (
            challenge.error
            for authz in failure.failed_authzrs
            for challenge in authz.body.challenges
        )
        reason = next(filter(None, failed)).detail
        raise ChallengeError(f"validation failed: {reason}") from None
    except errors.IssuanceError as failure:
        raise OrderError(f"the CA did not issue it: {failure.error.detail}") from None
    except errors.TimeoutError:
        raise OrderError(f"the CA did not finish within {VALIDATION_S // 60} minutes") from None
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
        target = settings.directory + route(settings.directory)
        reason = f"the request to {target} failed ({type(cause).__name__})"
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
            offered = [
                candidate
                for candidate in authorization.body.challenges
                if isinstance(candidate.chall, kind)
            ]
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
