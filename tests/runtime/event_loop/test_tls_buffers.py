"""The fallback for a changed asyncio. tests/api/listener/test_server.py covers real connections."""

import asyncio
from types import SimpleNamespace

import pytest

from nomadpy.runtime.event_loop.tls_buffers import use_growing_buffers


@pytest.mark.parametrize(
    "module",
    [
        {},
        {"SSLProtocol": type("WithoutSize", (asyncio.BufferedProtocol,), {})},
        {"SSLProtocol": type("Unbuffered", (asyncio.Protocol,), {"max_size": 1 << 18})},
    ],
)
def test_an_unknown_implementation_is_left_alone_with_a_warning(module, monkeypatch, caplog):
    monkeypatch.setattr(asyncio, "sslproto", SimpleNamespace(**module))
    use_growing_buffers()
    assert vars(asyncio.sslproto) == module
    assert "TLS connections use more memory" in caplog.text
