"""The host checks that `cluster init` and `cluster join` run before they start an agent."""

from pathlib import Path

from nomadpy.config.addresses import split_host_port
from nomadpy.config.interfaces import HostNetwork
from nomadpy.doctor.findings import describe
from nomadpy.doctor.host import check_host
from nomadpy.provisioning.progress import Progress


def preflight(network: HostNetwork, config_dir: Path, progress: Progress) -> None:
    """Report the advertised address and any problems. None stops the command: a host can run jobs without Docker or CNI."""
    address = network.advertise("rpc")
    interface = network.interface_of(address)
    route = ", default route" if interface == network.default_route else ""
    detail = f" ({interface}{route})" if interface else ""
    progress.report(
        f"Advertising {split_host_port(address)[0]}{detail}. Use -advertise to choose another address."
    )
    if problems := [finding for finding in check_host(network) if finding.is_problem]:
        progress.warn(
            f"\n{describe(problems)}\n\nRun `nomadpy doctor -config {config_dir}` to repeat these checks.\n"
        )
