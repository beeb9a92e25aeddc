"""Which URLs `postgres attach` stores and moves."""

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.postgres import record
from nomadpy.postgres.access import Attachment, _conflicts, first_stranger, plan_items
from nomadpy.postgres.record import Account, Login
from nomadpy.postgres.urls import ITEM, REPLICA_ITEM

REPLACE = Attachment(overwrite=True)


def database(name, *accounts):
    created = record.new(name, "default")
    for account in accounts:
        created.set_account(account, Account(Login(account)))
    return created


def test_a_new_url_has_a_timeout_and_an_existing_one_does_not_change():
    db = database("db")
    assert plan_items({}, ITEM, db, Attachment())[0] == {ITEM: f"{db.url()}?tcp_user_timeout=30000"}
    assert plan_items({ITEM: db.url()}, ITEM, db, Attachment())[0] == {ITEM: db.url()}


def test_a_url_with_a_password_of_the_users_own_needs_replace():
    db = database("db")
    assert not _conflicts({ITEM: db.url()}, ITEM, db, Attachment())
    assert _conflicts({ITEM: db.url().replace(db.app_password, "own")}, ITEM, db, Attachment())


def test_replace_moves_every_url_of_the_former_database_or_names_it():
    def items(db):
        return {
            ITEM: db.url(account="shop"),
            REPLICA_ITEM: db.url(account="shop", replica=True, options="sslmode=require"),
            "QUEUE": db.url().replace("postgresql:", "postgresql+psycopg:"),
        }

    old, new = database("db", "shop", "audit"), database("db2", "shop")
    others = {
        "AUDIT": old.url(account="audit"),
        "OWN_USER": old.url().replace("//app:", "//ann:"),
        "UNRELATED": database("third").url(),
    }
    assert plan_items(items(old) | others, ITEM, new, REPLACE) == (
        items(new),
        ["AUDIT", "OWN_USER"],
    )


def test_replace_never_falls_back_to_the_shared_database():
    with pytest.raises(CliError, match="-database"):
        plan_items({ITEM: database("db", "shop").url(account="shop")}, ITEM, database("b"), REPLACE)


def test_a_revoked_password_leaves_the_record():
    db = database("db")
    revoked = db.app_password
    db.set_account("app", Account(Login("app_alt")))
    assert revoked not in repr(db)


def test_only_jobs_of_one_application_share_the_default_database_without_asking():
    stacks = {"shop-web": "shop", "shop-eu-web": "shop-eu", "shop-worker": "", "blog-web": ""}
    stacks |= {"blog-cron": "", "reports": "", "billing": ""}
    assert first_stranger(["reports"], [], stacks) == ""
    assert first_stranger(["shop-worker"], ["shop-web"], stacks) == ""
    assert first_stranger(["blog-cron"], ["blog-web"], stacks) == ""
    assert first_stranger(["shop-worker", "blog-web"], ["shop-web"], stacks) == "blog-web"
    assert first_stranger(["shop-eu-web"], ["shop-web"], stacks) == "shop-eu-web"
    assert first_stranger(["reports"], ["billing"], stacks) == "reports"
