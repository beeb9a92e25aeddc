"""Validate the issuer, audience and validity period of a signed identity. Pure.

Leeways follow Nomad's auth methods: 0 selects the default, and a negative value disables the
leeway.
"""

from nomadpy.models.access.auth_method import AuthMethodConfig
from nomadpy.runtime.errors import LoginDeniedError
from nomadpy.runtime.units import SECOND
from nomadpy.server.organizations.login.claims import Raw

LEEWAY_NS = 150_000_000_000
"""The default leeway, which also sets the validity period of a token with only a start or end time.
"""
CLOCK_SKEW_NS = 60_000_000_000


def check_claims(config: AuthMethodConfig, claims: Raw, now_ns: int) -> None:
    """Raise LoginDeniedError unless the issuer, audience and timestamps satisfy the auth method."""
    issuer = claims.get("iss")
    if config.bound_issuer and issuer not in config.bound_issuer:
        raise LoginDeniedError(
            f"invalid issuer (iss) claim: {str(issuer)[:200]!r} is not in BoundIssuer"
        )
    audiences = audiences_of(claims)
    if config.bound_audiences and not set(audiences) & set(config.bound_audiences):
        raise LoginDeniedError(
            f"invalid audience (aud) claim: none of {str(audiences)[:200]} is in BoundAudiences"
        )
    check_times(config, claims, now_ns)


def check_times(config: AuthMethodConfig, claims: Raw, now_ns: int) -> None:
    """Raise LoginDeniedError for a token that is expired, is not yet valid, or has no timestamps."""
    issued, starts, expires = (_time_claim_ns(claims, name) for name in ("iat", "nbf", "exp"))
    if not (issued or starts or expires):
        raise LoginDeniedError(
            "no issued at (iat), not before (nbf), or expiration time (exp) claims in token"
        )
    expires = expires or max(issued, starts) + _leeway(config.expiration_leeway, LEEWAY_NS)
    starts = starts or issued
    hint = ""
    if not starts:
        starts = expires - _leeway(config.not_before_leeway, LEEWAY_NS)
        hint = (
            ": it has no iat or nbf claim, so it is valid only within NotBeforeLeeway of its "
            "expiration"
        )
    skew = _leeway(config.clock_skew_leeway, CLOCK_SKEW_NS)
    if now_ns + skew < starts:
        raise LoginDeniedError("invalid not before (nbf) claim: token not yet valid" + hint)
    if now_ns - skew > expires:
        raise LoginDeniedError("invalid expiration time (exp) claim: token is expired")
    if now_ns + skew < issued:
        raise LoginDeniedError("invalid issued at (iat) claim: token issued in the future")


def audiences_of(claims: Raw) -> list[str]:
    """Return a token's audiences."""
    claim = claims.get("aud")
    return [
        audience
        for audience in (claim if isinstance(claim, list) else [claim])
        if isinstance(audience, str)
    ]


def _leeway(claimed_ns: int, default_ns: int) -> int:
    return max(claimed_ns, 0) if claimed_ns else default_ns


def _time_claim_ns(claims: Raw, name: str) -> int:
    """Convert a claim in Unix seconds to nanoseconds, or return 0 if it is missing."""
    seconds = claims.get(name)
    if seconds is None:
        return 0
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or abs(seconds) > 1e12:
        raise LoginDeniedError(f"the {name} claim is not a valid timestamp")
    return int(seconds * SECOND)
