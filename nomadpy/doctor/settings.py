"""Check an installed agent's certificates and security settings."""

from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from nomadpy.config.addresses import is_loopback
from nomadpy.config.cluster_defaults import unsafe_settings
from nomadpy.config.model import Config
from nomadpy.doctor.findings import Finding
from nomadpy.pki.pem import plain_pem
from nomadpy.runtime.errors import ConfigError
lazy from nomadpy.agent.dns.settings import dns_settings

_DAY_S = 86_400
EXPIRY_WARNING_S = 30 * _DAY_S


def check_settings(config: Config, *, now_s: float) -> list[Finding]:
    """Run the checks of this module."""
    return check_tls_files(config, now_s=now_s) + check_security(config)


def check_tls_files(config: Config, *, now_s: float) -> list[Finding]:
    """Open the certificates and the key."""
    return check_certificates(config, now_s=now_s) + _check_key(config)


def check_certificates(config: Config, *, now_s: float) -> list[Finding]:
    """Check when the agent's certificate and the CA certificate expire."""
    tls = config.tls
    if not (tls.http or tls.rpc):
        return []
    if tls.auto_renew:
        renew = "Automatic renewal is failing: check the agent's log. After expiry, run `nomadpy cluster join` again."
    else:
        renew = (
            "Issue a new one with `nomadpy tls cert create`, then run `systemctl reload nomadpy`."
        )
    replace_ca = "Replace the CA as described in the manual under Certificates."
    return [
        _check_expiry("The agent's certificate", tls.cert_file, renew, now_s),
        _check_expiry("The CA certificate", tls.ca_file, replace_ca, now_s),
    ]


def check_security(config: Config) -> list[Finding]:
    """Report settings that expose the host or other namespaces to anyone who can submit a job."""
    risks = [
        (f"{setting.name}: {setting.risk}", setting.snippet) for setting in unsafe_settings(config)
    ]
    if not config.acl.enabled:
        risks.append(
            (
                "acl.enabled: anyone who reaches the API controls the cluster",
                "acl { enabled = true }",
            )
        )
    if config.tls.rpc and not config.tls.http:
        risks.append(
            ("tls.http: tokens and secrets cross the network unencrypted", "tls { http = true }")
        )
    addresses = config.consul.get("default", {}).get("bind_addresses") or ()
    if not all(is_loopback(str(address)) for address in addresses):
        risks.append(
            (
                "consul.bind_addresses: Consul's API has no TLS, so tokens and keys cross the network unencrypted",
                "consul { bind_addresses = [] }",
            )
        )
    if config.client.enabled:
        if resolvers := _open_resolvers(config):
            risks.append(
                (
                    f"client.options.dns.addresses: anyone who reaches {resolvers} can use it as an open resolver",
                    'client { options = { "dns.addresses" = "127.0.0.1:5353" } }',
                )
            )
        docker = config.plugins.get("docker", {})
        volumes = docker.get("volumes")
        podman_name = "podman" if "podman" in config.plugins else "nomad-driver-podman"
        podman = config.plugins.get(podman_name, {})
        podman_volumes = podman.get("volumes")
        for enabled, plugin, risk, safe in (
            (
                config.plugins.get("raw_exec", {}).get("enabled"),
                "raw_exec",
                "enabled: jobs can run commands on this host without isolation",
                "enabled = false",
            ),
            (
                docker.get("allow_privileged"),
                "docker",
                "allow_privileged: jobs can become root on this host",
                "allow_privileged = false",
            ),
            (
                isinstance(volumes, dict) and volumes.get("enabled"),
                "docker",
                "volumes.enabled: jobs can mount host directories",
                "volumes { enabled = false }",
            ),
            (
                isinstance(volumes, dict) and volumes.get("allowed_paths"),
                "docker",
                "volumes.allowed_paths: jobs in every namespace can write to these host directories",
                "volumes { allowed_paths = [] }",
            ),
            (
                podman.get("allow_privileged"),
                podman_name,
                "allow_privileged: jobs can become root on this host",
                "allow_privileged = false",
            ),
            (
                isinstance(podman_volumes, dict) and podman_volumes.get("enabled"),
                podman_name,
                "volumes.enabled: jobs can mount host directories",
                "volumes { enabled = false }",
            ),
        ):
            if enabled:
                snippet = f'plugin "{plugin}" {{ config {{ {safe} }} }}'
                risks.append((f"plugin.{plugin}.config.{risk}", snippet))
    findings = [
        Finding("security", "warn", risk, f"Set `{snippet}`, then restart the agent.")
        for risk, snippet in risks
    ]
    return findings or [Finding("security", "ok", "No unsafe settings")]


def _open_resolvers(config: Config) -> str:
    """List the addresses at which other hosts can have any name resolved."""
    try:
        dns = dns_settings(config.client.options, ())
    except ValueError, ConfigError:  # The configuration check reports this.
        return ""
    if dns is None or dns.forward is None:
        return ""
    return ", ".join(
        host for host, _ in dns.listen if not (is_loopback(host) or ip_address(host).is_link_local)
    )


def _check_key(config: Config) -> list[Finding]:
    """Report a key that does not fit the certificate. A running agent works on with the pair that it has loaded."""
    tls = config.tls
    if not (tls.http or tls.rpc):
        return []
    try:
        certificate = x509.load_pem_x509_certificate(plain_pem(Path(tls.cert_file).read_bytes()))
    except OSError, ValueError, x509.InvalidVersion:
        return []  # The expiry check reports this.
    try:
        key = load_pem_private_key(plain_pem(Path(tls.key_file).read_bytes()), password=None)
        if key.public_key() == certificate.public_key():
            return []
        message = f"{tls.key_file} is not the key of {tls.cert_file}"
    except PermissionError:
        return [Finding("certificates", "skip", f"Cannot read {tls.key_file}", "Run this as root.")]
    except (OSError, ValueError, TypeError, UnsupportedAlgorithm) as error:
        reason = getattr(error, "strerror", None) or "not an unencrypted PEM private key"
        message = f"{tls.key_file}: {reason}"
    fix = "Restore the key, or issue a new certificate, before the agent restarts."
    return [Finding("certificates", "warn", message, fix)]


def _check_expiry(subject: str, path: str, fix: str, now_s: float) -> Finding:
    try:
        certificates = x509.load_pem_x509_certificates(plain_pem(Path(path).read_bytes()))
    except PermissionError:
        return Finding("certificates", "skip", f"Cannot read {path}", "Run this as root.")
    except (OSError, ValueError, x509.InvalidVersion) as error:
        reason = getattr(error, "strerror", None) or "not a PEM certificate"
        return Finding("certificates", "fail", f"{path}: {reason}", "Correct the tls block.")
    # A CA bundle may still hold a retired CA; in a chain, the agent's own certificate comes first.
    bundle = all(cert.issuer == cert.subject for cert in certificates)
    latest = max(certificates, key=lambda cert: cert.not_valid_after_utc)
    certificate = latest if bundle else certificates[0]
    expiry = certificate.not_valid_after_utc
    left_s = expiry.timestamp() - now_s
    lifetime_s = (expiry - certificate.not_valid_before_utc).total_seconds()
    if left_s > lifetime_s:
        message = (
            f"{subject} is not valid before {certificate.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
        )
        return Finding("certificates", "fail", message, f"Check this host's clock. {fix}")
    if left_s <= 0:
        return Finding("certificates", "fail", f"{subject} expired on {expiry:%Y-%m-%d}", fix)
    message = f"{subject} expires on {expiry:%Y-%m-%d}, in {left_s // _DAY_S:.0f} days"
    # Agents renew when a third of the lifetime is left.
    if left_s < min(EXPIRY_WARNING_S, lifetime_s / 4):
        return Finding("certificates", "warn", message, fix)
    return Finding("certificates", "ok", message)
