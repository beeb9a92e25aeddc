"""Read what namespaces record about images: registry logins, and the images of earlier releases."""

from nomadpy.feature_state.releases.releases import passed
from nomadpy.feature_state.releases.schema import STACKS
from nomadpy.models.calls.images import RegistryLogin
from nomadpy.models.images import MAX_IMAGES
from nomadpy.models.registries import login_path, parse_image
from nomadpy.models.stacks.history import kept_images
from nomadpy.models.stacks.variables import KEPT_IMAGES_ITEM, RECORD_PREFIX
from nomadpy.pki.keyring import Keyring
from nomadpy.server.access.variables.stored_items import stored_items
from nomadpy.server.storage.images.releases import Origin, current_origins
from nomadpy.state.engine.table import values
from nomadpy.state.reads import Reads


def registry_login(reads: Reads, keyring: Keyring, namespace: str, image: str) -> RegistryLogin:
    """Return the namespace's login for an image's registry. Raises NomadError if it cannot be decrypted."""
    items = stored_items(reads, keyring, namespace, login_path(parse_image(image).registry))
    return RegistryLogin(username=items.get("username", ""), password=items.get("password", ""))


def wanted_origins(reads: Reads, keyring: Keyring) -> set[Origin]:
    """Return the registry images to keep a copy of. Raises NomadError if a stack's record cannot be decrypted."""
    wanted = current_origins(reads)
    for stack in values(reads.rows(STACKS)):
        history = stack.history()
        kept = kept_images(history, passed(reads, stack.namespace, stack.name, history))
        wanted.update((stack.namespace, name) for name in kept[:MAX_IMAGES])
    for namespace in reads.namespaces():
        for record in reads.variables(namespace.name, RECORD_PREFIX):
            listed = stored_items(reads, keyring, namespace.name, record.path).get(
                KEPT_IMAGES_ITEM, ""
            )
            wanted.update((namespace.name, name) for name in listed.split()[:MAX_IMAGES])
    return wanted
