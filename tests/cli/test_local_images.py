"""`nomadpy up` builds images before it resolves the services that only name them."""

from types import SimpleNamespace

from nomadpy.api_client.client import Client, Settings
from nomadpy.importers.target import ImageSource
from nomadpy.local import builds


def test_a_service_gets_the_image_that_a_later_service_builds(monkeypatch):
    pushed = SimpleNamespace(reference="uploaded", summary="", warning="")
    monkeypatch.setattr(builds, "push_local", lambda *_, **__: pushed)
    monkeypatch.setattr(builds, "look_up", lambda *_: builds.ImageTarget())
    monkeypatch.setattr(builds.ImageBuilder, "_built", lambda *_: builds.LocalImage("id"))
    sources = [ImageSource("worker", "app"), ImageSource("web", "app", build=(".",))]
    images = builds.ImageBuilder(Client(Settings()), "default")
    images.build_all(sources)
    assert [images.provide(source) for source in sources] == ["uploaded", "uploaded"]
