"""Serving the web UI's files."""

import gzip
import os
from pathlib import Path

import pytest

from nomadpy.api import ui
from tests.support.api.serving import serving

pytestmark = pytest.mark.real_time


@pytest.fixture(autouse=True)
def built(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A small stand-in for the built UI."""
    (tmp_path / "assets").mkdir()
    (tmp_path / "index.html").write_text("<h1>old</h1>")
    (tmp_path / "assets" / "index-1a.js").write_text("let a")
    (tmp_path / "secret").write_text("no asset")
    monkeypatch.setattr(ui, "_files", ui.Files(tmp_path))
    return tmp_path


async def test_every_ui_route_serves_the_index_page() -> None:
    async with serving() as api:
        for path in (
            "/ui/",
            "/ui/jobs/web@default",
            "/ui/jobs/a%2Fb.js",
            "/ui/allocations/a1",
            "/ui/secret",
        ):
            status, headers, body = await api.get(path)
            assert (status, headers["Content-Type"], body) == (
                200,
                "text/html; charset=utf-8",
                b"<h1>old</h1>",
            )
            assert headers["Cache-Control"] == "no-cache"
            policy = headers["Content-Security-Policy"]
            assert "script-src 'self';" in policy
            assert "frame-ancestors 'none'" in policy
            assert headers["X-Content-Type-Options"] == "nosniff"


async def test_hashed_assets_are_immutable_and_compressed() -> None:
    async with serving() as api:
        status, headers, body = await api.get(
            "/ui/assets/index-1a.js", headers={"Accept-Encoding": "gzip"}
        )
        assert (status, gzip.decompress(body)) == (200, b"let a")
        assert headers["Content-Type"] == "text/javascript; charset=utf-8"
        assert "immutable" in headers["Cache-Control"]
        status, headers, body = await api.request("HEAD", "/ui/assets/index-1a.js")
        assert (status, headers["Content-Length"], body) == (200, "5", b"")


@pytest.mark.parametrize(
    "path",
    [
        "assets/none.js",
        "assets/",
        "assets/..%2Fsecret",
        "assets/a%00",
        "assets/.x",
    ],
)
async def test_nothing_else_is_served(path: str) -> None:
    async with serving() as api:
        status, headers, body = await api.get(f"/ui/{path}")
        assert (status, body) == (404, b"File not found")
        assert "immutable" not in headers["Cache-Control"]


async def test_a_rebuilt_ui_is_served_immediately(built: Path) -> None:
    async with serving() as api:
        await api.get("/ui/")
        (built / "index.html").write_text("<h1>new</h1>")
        os.utime(built / "index.html", ns=(1, 1))
        assert (await api.get("/ui/"))[2] == b"<h1>new</h1>"


async def test_without_files_the_page_explains_how_to_get_them(built: Path) -> None:
    (built / "index.html").unlink()
    async with serving() as api:
        status, headers, body = await api.get("/ui/jobs")
        assert (status, headers["Cache-Control"]) == (200, "no-store")
        assert b"./run ui" in body


async def test_the_ui_can_be_disabled() -> None:
    async with serving(web_interface=False) as api:
        status, _, body = await api.get("/ui/jobs")
        assert (status, body) == (404, ui.SWITCHED_OFF)


async def test_the_configured_label_is_escaped(built: Path) -> None:
    (built / "index.html").write_text("<head></head>")
    async with serving(web_label=('<b>"live"', "red", "white")) as api:
        assert (await api.get("/ui/"))[2] == (
            b'<head><meta name="label" content="&lt;b&gt;&quot;live&quot;" data-ground="red" data-color="white"></head>'
        )


@pytest.fixture
def manual(built: Path) -> None:
    for name in ("index.html", "how-to/up.html", "app.py.txt", "assets/search-1a.json", ".hidden"):
        (built / "docs" / name).parent.mkdir(exist_ok=True)
        (built / "docs" / name).write_text(name)


@pytest.mark.usefixtures("manual")
async def test_the_manual_is_served_under_the_same_policy() -> None:
    async with serving() as api:
        status, headers, _ = await api.get("/ui/docs")
        assert (status, headers["Location"]) == (307, "/ui/docs/")
        for path, kind, caching in (
            ("", "text/html", "no-cache"),
            ("how-to/up.html", "text/html", "no-cache"),
            ("app.py.txt", "text/plain", "no-cache"),
            ("assets/search-1a.json", "application/json", "immutable"),
        ):
            status, headers, body = await api.get(f"/ui/docs/{path}")
            assert (status, body.decode()) == (200, path or "index.html")
            assert headers["Content-Type"].startswith(kind)
            assert caching in headers["Cache-Control"]
            assert headers["Content-Security-Policy"] == ui.POLICY


@pytest.mark.usefixtures("manual")
async def test_no_path_leaves_the_manual(built: Path) -> None:
    async with serving() as api:
        for path in (
            "gone.html",
            "how-to",
            "how-to/",
            ".hidden",
            "..%2Fsecret",
            "%2E%2E%2Fsecret",
            "how-to%2F..%2F..%2Fsecret",
            "..%5Csecret",
            f"{built}/secret",
            "index.html%00",
            "a" * 300,
        ):
            status, _, body = await api.get(f"/ui/docs/{path}")
            assert (status, b"Page not found" in body) == (404, True), path


async def test_without_the_manual_its_pages_explain_how_to_get_it() -> None:
    async with serving() as api:
        status, _, body = await api.get("/ui/docs/how-to/up.html")
        assert (status, b"./run site" in body) == (404, True)


@pytest.mark.usefixtures("manual")
async def test_disabling_the_ui_disables_the_manual() -> None:
    async with serving(web_interface=False) as api:
        assert (await api.get("/ui/docs/"))[2] == ui.SWITCHED_OFF
