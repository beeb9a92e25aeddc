"""`nomadpy up` builds images before it resolves the services that only name them."""

from types import SimpleNamespace

from nomadpy.cli import local_images
from nomadpy.importers.target import ImageSource


def test_a_service_gets_the_image_that_a_later_service_builds(monkeypatch):
    pushed = SimpleNamespace(reference="uploaded", summary="", warning="")
    monkeypatch.setattr(local_images, "push", lambda *_, **__: pushed)
    monkeypatch.setattr(local_images, "_is_only_local", lambda _: False)
    monkeypatch.setattr(local_images.LocalImages, "_build", lambda *_: None)
    sources = [ImageSource("worker", "app"), ImageSource("web", "app", build=(".",))]
    images = local_images.LocalImages(None, "default")
    images.build_all(sources)
    assert [images.provide(source) for source in sources] == ["uploaded", "uploaded"]
