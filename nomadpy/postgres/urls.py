"""Recognize and rewrite the connection URLs in a job's variable. Pure."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from nomadpy.postgres.record import SECOND_LOGIN, Database

ITEM, REPLICA_ITEM = "DATABASE_URL", "DATABASE_REPLICA_URL"
DEFAULT_OPTIONS = "tcp_user_timeout=30000"
"""Drivers pass an option that they do not know to the server, which has this one too. It would reject connect_timeout."""
_URL = re.compile(
    r"(postgres[\w+]*)://(\w+):[^@/]*@([a-z0-9-]+?)(-replica)?\.([\w-]+)\.virtual\.nomad:5432/(\w+)(?:\?(.*))?"
)
Items = dict[str, str]


class Url(NamedTuple):
    """server: the name and namespace of a `nomadpy postgres` database. account: the SQL database in it."""

    scheme: str
    user: str
    server: tuple[str, str]
    is_replica: bool
    account: str
    options: str

    @property
    def is_managed(self) -> bool:
        """Whether it has a login that `postgres attach` hands out."""
        return self.user in (self.account, self.account + SECOND_LOGIN)

    def moved_to(self, database: Database, account: str) -> str:
        """Return it with another address and the current login. The user's scheme and options stay."""
        url = database.url(replica=self.is_replica, account=account, options=self.options)
        return self.scheme + url.removeprefix("postgresql")


def parse(text: str) -> Url | None:
    """Return None unless it leads to a `nomadpy postgres` database."""
    if (match := _URL.fullmatch(text)) is None:
        return None
    scheme, user, name, replica, namespace, account, options = match.groups("")
    return Url(scheme, user, (name, namespace), bool(replica), account, options)


def of_database(items: Items, database: Database) -> Iterator[tuple[str, Url]]:
    """Yield the items that have one of the database's own logins."""
    for key, value in items.items():
        url = parse(value)
        is_here = url is not None and url.server == (database.name, database.namespace)
        if url and is_here and url.is_managed and url.account in database.accounts_by_name:
            yield key, url


def move_others(
    items: Items, item: str, database: Database, account: str
) -> tuple[Items, list[str]]:
    """Return the new values of the URLs that must follow a replaced item, and the items that cannot follow it."""
    related = (ITEM, REPLICA_ITEM) if item in (ITEM, REPLICA_ITEM) else (item,)
    urls = {key: url for key, value in items.items() if (url := parse(value))}
    sources = {(url.server, url.account) for key, url in urls.items() if key in related}
    former_servers = {server for server, _ in sources} - {(database.name, database.namespace)}
    moved, stranded = {}, [key for key in related if key in items and key not in urls]
    for key, url in urls.items():
        if url.is_managed and (url.server, url.account) in sources:
            moved[key] = url.moved_to(database, account)
        elif url.server in former_servers:
            if url.is_managed and url.account in database.accounts_by_name:
                moved[key] = url.moved_to(database, url.account)
            else:
                stranded.append(key)
    changed = {key: value for key, value in moved.items() if key != item and value != items[key]}
    return changed, [key for key in stranded if key != item]
