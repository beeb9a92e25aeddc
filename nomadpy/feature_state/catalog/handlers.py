"""Apply commands for external services, nodes and checks."""

from nomadpy.feature_state.catalog import external
from nomadpy.feature_state.catalog.commands import (
    CatalogCheckUpdate,
    CatalogDeregister,
    CatalogRegister,
)
from nomadpy.state.engine.transaction import Transaction


def apply_catalog_register(tx: Transaction, c: CatalogRegister) -> None:
    external.check_permitted(external.affected_names(tx, c.change), c.permitted)
    external.register(tx, c.change)


def apply_catalog_deregister(tx: Transaction, c: CatalogDeregister) -> None:
    external.check_permitted(external.affected_names(tx, c.change), c.permitted)
    if c.if_critical:
        check = external.find_check(tx, c.change.namespace, c.change.node, c.if_critical)
        if check is None or check.check.status != "critical":
            return
    external.remove(tx, c.change)


def apply_catalog_check_update(tx: Transaction, c: CatalogCheckUpdate) -> None:
    if c.permitted is not None:
        check = external.known_check(tx, c.namespace, c.node, c.check_id)
        name = external.name_of(tx, c.namespace, c.node, check.service_id)
        external.check_permitted([name], c.permitted)
    external.update_check(tx, c.namespace, c.node, c.check_id, c.status, c.output)
