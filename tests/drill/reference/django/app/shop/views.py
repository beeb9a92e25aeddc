from pathlib import Path

from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.http import HttpResponse
from django.urls import path

from shop import tasks
from shop.models import Item

RELEASE = Path("/app/release").read_text()


def respond(text):
    return HttpResponse(text, headers={"X-Release": RELEASE})


def items(request):
    """Store a row and an upload, or list the numbers that have both."""
    if request.method == "POST":
        number = int(request.GET["number"])
        default_storage.save(f"{number}.txt", ContentFile(str(number)))
        Item.objects.create(number=number)
        return respond("stored")
    numbers = Item.objects.values_list("number", flat=True)
    return respond("\n".join(str(n) for n in numbers if default_storage.exists(f"{n}.txt")))


def export(_request, name):
    tasks.export.delay(name)
    return respond("queued")


urlpatterns = [
    path("", lambda _: respond("Shop")),
    path("items", items),
    path("exports/<slug:name>", export),
]
