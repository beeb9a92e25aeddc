"""A pooled client and a LISTEN client. They use DATABASE_URL as it is, and reconnect only after an error."""

import os
import select
import sys
import threading
import time
from contextlib import closing

import psycopg2
import psycopg2.pool

URL = os.environ["DATABASE_URL"]
pool = psycopg2.pool.SimpleConnectionPool(3, 3, URL)


def report(event, detail=""):
    sys.stdout.write(f"{time.time()} {event} {detail!r}\n")


def pooled():
    connection = pool.getconn()
    try:
        with connection, connection.cursor() as cursor:
            cursor.execute("INSERT INTO ticks DEFAULT VALUES; NOTIFY ticks")
        report("pooled")
    finally:
        pool.putconn(connection)


def listening():
    with closing(psycopg2.connect(URL)) as connection:
        connection.autocommit = True
        connection.cursor().execute("LISTEN ticks")
        while select.select([connection], [], []):
            connection.poll()
            if connection.notifies:
                connection.notifies.clear()
                report("listening")


def repeat(client):
    while True:
        try:
            client()
        except psycopg2.Error as error:
            report(f"{client.__name__}-error", " ".join(str(error).split())[-150:])
        time.sleep(0.1)


threading.Thread(target=repeat, args=[listening]).start()
repeat(pooled)
