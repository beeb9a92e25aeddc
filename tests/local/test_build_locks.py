"""Two commands never build the same tag at the same time."""

import threading
from concurrent.futures import ThreadPoolExecutor

from nomadpy.local.build_order import exclusive_tags


def test_a_build_waits_only_for_another_of_the_same_tag(tmp_path, monkeypatch):
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(tmp_path))
    is_waiting = threading.Event()

    def build(*tags):
        with exclusive_tags(tags, lambda _: is_waiting.set()):
            return True

    with ThreadPoolExecutor() as pool:
        with exclusive_tags(["shop-web"], print):
            assert build("blog-web")
            assert not is_waiting.is_set()
            second = pool.submit(build, "shop-api", "shop-web")
            assert is_waiting.wait(30)
            assert not second.done()
        assert second.result()
