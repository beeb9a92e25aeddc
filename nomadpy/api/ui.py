"""/ui: serve the web UI and the manual that nomadpy/ui/build.py built.

Every page URL, such as /ui/jobs/web, returns index.html. Files in assets/ have a content hash in their name, so browsers can
cache them indefinitely. Each file is read and compressed once, on first request. The manual is a static site under
/ui/docs/, so a proxy that forwards the UI also forwards its help links.
"""

import asyncio
import gzip
import html
import re
from pathlib import Path

from nomadpy.api.context import Api, ApiConfig, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.response import accepts_gzip

BUILT = Path(__file__).resolve().parent.parent / "ui" / "dist"

POLICY = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        # The terminal sizes its cells with a style element of its own.
        "style-src 'self' 'unsafe-inline'",
        "img-src 'self' data:",
        "connect-src 'self'",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
    )
)
_HEADERS = {
    "Vary": "Accept-Encoding",
    "Content-Security-Policy": POLICY,
    "Cross-Origin-Opener-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}
_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".gif": "image/gif",
    ".html": "text/html; charset=utf-8",
    ".jpeg": "image/jpeg",
    ".jpg": "image/jpeg",
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/json",
    ".md": "text/plain; charset=utf-8",
    ".png": "image/png",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
    ".webp": "image/webp",
}
_FOREVER = "public, max-age=31536000, immutable"
_ASSET = re.compile(r"assets/[\w-][\w.-]*")
# No segment is empty or starts with a dot, so a path cannot leave the directory.
_MANUAL_FILE = re.compile(r"docs(/[\w-][\w.-]*)+", re.ASCII)

MISSING = """<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark"><title>nomadpy</title></head>
<body><h1>The web UI is not installed on this agent</h1>
<p>The UI has to be built before the agent can serve it.</p>
<ul><li>In a checkout, run <code>./run ui</code> and reload this page.</li>
<li>Otherwise, reinstall from the source directory with <code>pip install -v --no-deps .</code>, which shows why the build failed. It needs the npm registry.</li></ul>
<p>The CLI and the HTTP API under <code>/v1/</code> work without it.</p>
</body></html>
"""
_NOTICE = """<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark"><title>nomadpy manual</title></head>
<body>{}</body></html>
"""
_MANUAL_MISSING = _NOTICE.format("""<h1>The manual is not installed on this agent</h1>
<ul><li>In a checkout, run <code>./run site</code> and reload this page.</li>
<li>Otherwise, reinstall from the source directory with <code>pip install -v --no-deps .</code>, which shows why the build failed. It needs the npm registry.</li></ul>
<p>The same pages are Markdown files in the source's <code>docs/</code> directory. Start with <code>docs/README.md</code>.</p>""")
_PAGE_MISSING = _NOTICE.format("""<h1>Page not found</h1>
<p>This link may be from a different version. <a href="/ui/docs/">Go to the manual's table of contents</a></p>""")
SWITCHED_OFF = b"The web UI is disabled on this agent. Set ui.enabled = true in its configuration."


class Files:
    """The built files. index.html is checked on every request, because a checkout can be rebuilt while its agent runs."""

    def __init__(self, folder: Path) -> None:
        self._directory = folder
        self._cache: dict[str, tuple[int, bytes, bytes]] = {}

    async def read(self, name: str) -> tuple[bytes, bytes] | None:
        """Return a file's plain and compressed contents, or None if it does not exist."""
        try:
            changed_ns = (self._directory / name).stat().st_mtime_ns
        except OSError, ValueError:
            return None
        cached = self._cache.get(name)
        if cached is None or cached[0] != changed_ns:
            try:
                cached = (changed_ns, *await asyncio.to_thread(_load, self._directory / name))
            except OSError:
                return None
            self._cache[name] = cached
        return cached[1:]


def _load(path: Path) -> tuple[bytes, bytes]:
    plain = path.read_bytes()
    return plain, gzip.compress(plain, 9, mtime=0)


_files = Files(BUILT)


async def to_start(_api: Api, request: Request) -> Reply:
    """GET / and /ui: redirect to the web UI, preserving the query string."""
    query = request.rel_url.raw_query_string
    return Reply(307, {"Location": "/ui/" + (f"?{query}" if query else "")})


async def page(api: Api, request: Request) -> Reply:
    """GET /ui/...: a static file, or index.html for client-side routing."""
    return await answer(_files, api.config, request)


async def answer(files: Files, config: ApiConfig, request: Request) -> Reply:
    """Serve the file for a path under /ui/."""
    if not config.web_interface:
        return _reply(request, 404, SWITCHED_OFF, kind="text/plain; charset=utf-8")
    name = request.match_info["rest"]
    if name.partition("/")[0] == "docs":
        return await _manual(files, name, request)
    is_asset = name.startswith("assets/")
    if is_asset and not _ASSET.fullmatch(name):
        return _reply(request, 404, b"File not found", kind="text/plain; charset=utf-8")
    contents = await files.read(name if is_asset else "index.html")
    if contents is not None and not is_asset and config.web_label[0]:
        contents = (_with_label(contents[0], config.web_label), b"")
    if contents is not None:
        kind = _TYPES.get(Path(name).suffix, "application/octet-stream")
        if not is_asset:
            kind = _TYPES[".html"]
        return _reply(
            request, 200, *contents, kind=kind, caching=_FOREVER if is_asset else "no-cache"
        )
    if is_asset:
        return _reply(request, 404, b"File not found", kind="text/plain; charset=utf-8")
    return _reply(request, 200, MISSING.encode(), kind=_TYPES[".html"])


async def _manual(files: Files, name: str, request: Request) -> Reply:
    if name == "docs":
        # The pages' links are relative to the directory.
        return Reply(307, {"Location": "/ui/docs/"})
    if name.endswith("/"):
        name += "index.html"
    if _MANUAL_FILE.fullmatch(name) and (contents := await files.read(name)):
        kind = _TYPES.get(Path(name).suffix, "application/octet-stream")
        caching = _FOREVER if name.startswith("docs/assets/") else "no-cache"
        return _reply(request, 200, *contents, kind=kind, caching=caching)
    notice = _PAGE_MISSING if await files.read("docs/index.html") else _MANUAL_MISSING
    return _reply(request, 404, notice.encode(), kind=_TYPES[".html"])


def _with_label(index: bytes, label: tuple[str, str, str]) -> bytes:
    """Embed the configured label in the page."""
    text, background, color = (html.escape(part) for part in label)
    meta = f'<meta name="label" content="{text}" data-ground="{background}" data-color="{color}">'
    return index.replace(b"</head>", meta.encode() + b"</head>", 1)


def _reply(
    request: Request,
    status: int,
    plain: bytes,
    packed: bytes = b"",
    *,
    kind: str,
    caching: str = "no-store",
) -> Reply:
    headers = {**_HEADERS, "Content-Type": kind, "Cache-Control": caching}
    if packed and accepts_gzip(request):
        headers["Content-Encoding"] = "gzip"
        return Reply(status, headers, packed)
    return Reply(status, headers, plain)


ROUTES = [
    Route("GET HEAD", "/", to_start),
    Route("GET HEAD", "/ui", to_start),
    Route("GET HEAD", "/ui/{rest:.*}", page),
]
