"""Send a request for an asset to another instance after a 404. Pure.

While two versions overlap, a page from one can name a script that only the other has. The rules are always present, so that
an update needs no reload, but HAProxy keeps a copy of a request only if it is for an asset and the route has several instances.
"""

from collections.abc import Iterator

from nomadpy.models.network.ingress import Route

EXTENSIONS = (
    *("css", "js", "mjs", "map", "wasm"),
    *("otf", "ttf", "woff", "woff2"),
    *("avif", "gif", "jpeg", "jpg", "png", "svg", "webp"),
)
"""What pages load. Other files are left out, because scanners request many, and each 404 costs up to three retries."""
_SUFFIXES = " ".join(f".{extension}" for extension in EXTENSIONS)
_IS_RETRIED = f"{{ nbsrv gt 1 }} {{ method GET HEAD }} {{ path -m end {_SUFFIXES} }}"


def rules(route: Route) -> Iterator[str]:
    """Yield a backend's lines. They must precede its other rules, so that no request skips them."""
    # A retry would move a sticky session to another instance. Routes from tags behave as in Traefik and Fabio.
    if route.source == "ingress" and not route.sticky:
        yield "retry-on conn-failure 404"
        yield f"http-request disable-l7-retry unless {_IS_RETRIED}"
