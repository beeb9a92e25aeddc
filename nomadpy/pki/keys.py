"""Generate a root key: an identity signing key and a CA for task certificates, under one ID."""

import msgspec

from nomadpy.models.access.root_key import RootKey
from nomadpy.pki.identity import SigningKey
from nomadpy.pki.workload import create_workload_ca, trust_domain
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy


def create_root_key(region: str, entropy: Entropy, clock: Clock) -> RootKey:
    """Generate an active key for a region. Call it in a thread: it takes a few hundred milliseconds of CPU time.

    Its key material comes from the operating system even when `entropy` is seeded; only the ID follows the seed.
    """
    now_ns = clock.now_ns()
    key_id = entropy.uuid()
    certificate, key = create_workload_ca(trust_domain(region), now_ns=now_ns)
    return RootKey(
        key_id=key_id,
        create_time=now_ns,
        publish_time=0,
        signing_key_pem=SigningKey.create(key_id).pem(),
        ca_certificate_pem=certificate,
        ca_key_pem=key,
    )


def with_new_id(key: RootKey, entropy: Entropy) -> RootKey:
    """Copy the key material under a new ID, for simulations, where key generation would dominate the run time."""
    return msgspec.structs.replace(key, key_id=entropy.uuid())
