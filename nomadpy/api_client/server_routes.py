"""List the ways in which a context can reach a server that it has learned."""

from urllib.parse import quote, urlsplit

from nomadpy.api_client.connection_settings import Settings
from nomadpy.api_client.known_servers import Server, is_valid
from nomadpy.api_client.logins import Login, saved_login, ssh_configuration


def routes_to(server: Server, region: str, home: Settings) -> list[Settings]:
    """Return the settings to try, most likely first. All require a server's certificate, and use SSH if `home` does."""
    advertised = home._replace(
        address=f"https://{server.address}",
        server_name=f"server.{region}.nomad",
        skip_verify=False,
    )
    if not home.ssh:
        host = with_public_host(server).public_host or server.host
        return [advertised._replace(address=f"https://{host}:{server.port}"), advertised]
    login = saved_login(server.id) or _similar_login(home, server.public_host or server.host)
    on_server = advertised._replace(ssh=login.destination, ssh_options=login.options)
    home_host = urlsplit(home.address).hostname
    if home_host not in ("127.0.0.1", "::1", "localhost"):
        # The context's SSH host may be a bastion, and the only host on which the user has a login.
        return [advertised, on_server]
    loopback = on_server._replace(address=f"https://{_bracketed(home_host)}:{server.port}")
    return [loopback, on_server, advertised]


def with_public_host(server: Server) -> Server:
    """Add the host at which this user set the server up, if they did."""
    login = saved_login(server.id)
    host = ssh_configuration(login).get("hostname", "") if login else ""
    updated = server._replace(public_host=_bracketed(host))
    return updated if host and is_valid(updated) else server


def _similar_login(home: Settings, host: str) -> Login:
    """Return a login on another host, with the context's user, port and options."""
    configuration = ssh_configuration(Login(home.ssh, home.ssh_options))
    user, port = configuration.get("user", "root"), configuration.get("port", "22")
    if port == "22":
        return Login(f"{user}@{host.strip('[]')}", home.ssh_options)
    return Login(f"ssh://{quote(user)}@{host}:{port}", home.ssh_options)


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
