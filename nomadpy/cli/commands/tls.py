"""`tls ca ...` and `tls cert ...`: create and inspect certificates on this host."""

from pathlib import Path
from typing import Any

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, many, number, text
from nomadpy.cli.core.output import now_ns, pairs, say
from nomadpy.runtime.errors import NomadError

_SUBJECT = {
    "country": "The two-letter country code",
    "province": "The province",
    "locality": "The city",
    "street-address": "The street address",
    "postal-code": "The postal code",
    "organization": "The organization",
    "organizational-unit": "The organizational unit",
}


@command(
    "tls ca create [options]",
    "Create a CA in the current directory.\n"
    "Keep its key off the cluster's hosts, because anyone who has it can act as a server.",
    flags=(
        text("common-name", "The certificate's common name.", "name"),
        number("days", "The validity period in days. Defaults to 1825.", "days"),
        text("domain", "The prefix of the file names. Defaults to nomad.", "domain"),
        Flag("name-constraint", "Restrict the CA to nomad, localhost and any additional domains."),
        many("additional-domain", "With -name-constraint, another domain to permit.", "domain"),
        *(
            text(part, f"{meaning} in the certificate.", "text")
            for part, meaning in _SUBJECT.items()
        ),
    ),
    general=False,
)
def ca_create(call: Call) -> int:
    """Write <domain>-agent-ca.pem and its key."""
    from nomadpy.pki import issuing  # cryptography is slow to import

    options = call.options
    chosen: dict[str, Any] = {}
    if name := options.text("common-name"):
        chosen["name"] = name
    if (days := options.number("days")) is not None:
        chosen["days"] = days
    if domain := options.text("domain"):
        chosen["domain"] = domain
    chosen["subject"] = {part: options.text(part) for part in _SUBJECT if options.text(part)}
    if options.on("name-constraint"):
        others = [*([domain] if domain else []), *options.many("additional-domain")]
        chosen["domains"] = tuple(dict.fromkeys(("nomad", "localhost", *others)))
    elif options.many("additional-domain"):
        raise UsageError("-additional-domain requires -name-constraint")
    try:
        certificate, key = issuing.write_ca(Path(), **chosen, now_ns=now_ns())
    except (NomadError, OSError) as error:
        raise CliError(f"Error creating the CA: {error}") from error
    say(f"==> CA certificate saved to {certificate}\n==> CA certificate key saved to {key}")
    return 0


@command(
    "tls cert create [options]",
    "Issue a server, client or CLI certificate in the current directory.",
    flags=(
        Flag("server", "Issue a server certificate (server.REGION.nomad)."),
        Flag("client", "Issue a client certificate (client.REGION.nomad)."),
        Flag("cli", "Issue a CLI certificate (cli.REGION.nomad)."),
        many("additional-dnsname", "An additional DNS name.", "name"),
        many("additional-ipaddress", "An additional IP address.", "address"),
        text("ca", "The CA certificate. Defaults to nomad-agent-ca.pem.", "path"),
        number("days", "The validity period in days. Defaults to 365.", "days"),
        text("key", "The CA key. Defaults to nomad-agent-ca-key.pem.", "path"),
        text("region", "The region. Defaults to global.", "region"),
    ),
    general=False,
)
def cert_create(call: Call) -> int:
    """Write REGION-ROLE-nomad.pem and its key."""
    from nomadpy.pki import issuing

    options = call.options
    chosen = [role for role in ("server", "client", "cli") if options.on(role)]
    if len(chosen) != 1:
        raise UsageError("Exactly one of -server, -client and -cli is required")

    days = options.number("days")
    chosen_days: dict[str, Any] = {} if days is None else {"days": days}
    try:
        certificate, key = issuing.write_certificate(
            Path(),
            Path(options.text("ca") or "nomad-agent-ca.pem"),
            Path(options.text("key") or "nomad-agent-ca-key.pem"),
            chosen[0],
            options.text("region") or "global",
            names=options.many("additional-dnsname"),
            ips=options.many("additional-ipaddress"),
            **chosen_days,
            now_ns=now_ns(),
        )
    except (NomadError, OSError) as error:
        raise CliError(
            f"Error creating the certificate: {error}\nAn existing cluster needs its own CA, which -ca and -key select. "
            "For a new cluster, run: nomadpy tls ca create"
        ) from error
    say(
        f"==> {chosen[0].capitalize() if chosen[0] != 'cli' else 'CLI'} certificate saved to {certificate}\n"
        f"==> Certificate key saved to {key}"
    )
    return 0


@command(
    "tls ca info [options] <file>",
    "Show a CA certificate.",
    flags=(JSON,),
    operands=(1, 1),
    general=False,
)
def ca_info(call: Call) -> int:
    """Show a CA certificate."""
    return _show(call)


@command(
    "tls cert info [options] <file>",
    "Show a certificate.",
    flags=(JSON,),
    operands=(1, 1),
    general=False,
)
def cert_info(call: Call) -> int:
    """Show a certificate."""
    return _show(call)


def _show(call: Call) -> int:
    path = call.operand()
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes

    from nomadpy.pki.certificate_authority import UNREADABLE
    from nomadpy.pki.pem import plain_pem

    try:
        certificate = x509.load_pem_x509_certificate(plain_pem(Path(path).read_bytes()))
        extensions = certificate.extensions
    except OSError as cause:
        raise CliError(f"Error reading {path}: {cause.strerror}") from cause
    except UNREADABLE as cause:
        raise CliError(f"Error reading {path}: it is not a PEM certificate ({cause})") from cause
    rows: list[tuple[str, object]] = [
        ("Serial Number", format(certificate.serial_number, "x")),
        ("Subject", certificate.subject.rfc4514_string()),
        ("Issuer", certificate.issuer.rfc4514_string()),
        ("Not Before", certificate.not_valid_before_utc.strftime("%Y-%m-%dT%H:%M:%SZ")),
        ("Not After", certificate.not_valid_after_utc.strftime("%Y-%m-%dT%H:%M:%SZ")),
        ("SHA-256", certificate.fingerprint(hashes.SHA256()).hex()),
    ]
    try:
        constraints = extensions.get_extension_for_class(x509.BasicConstraints).value
        rows.append(("Is CA", constraints.ca))
    except x509.ExtensionNotFound:
        rows.append(("Is CA", False))
    try:
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        rows.append(("DNS Names", ", ".join(names.get_values_for_type(x509.DNSName))))
        addresses = names.get_values_for_type(x509.IPAddress)
        rows.append(("IP Addresses", ", ".join(str(a) for a in addresses)))
    except x509.ExtensionNotFound:
        rows.append(("DNS Names", ""))
    if not call.formatted({name.replace(" ", ""): value for name, value in rows}):
        say(pairs(rows))
    return 0
