"""The app of docs/guide/postgres.md. It records each visit in PostgreSQL."""

import os
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2


def count_visits(new_path):
    # The timeouts end a connection to a primary whose host is gone.
    connection = psycopg2.connect(
        os.environ["DATABASE_URL"], connect_timeout=3, keepalives_idle=5, tcp_user_timeout=10000
    )
    with closing(connection), connection, connection.cursor() as cursor:
        if new_path:
            cursor.execute("INSERT INTO visits VALUES (%s)", [new_path])
        cursor.execute("SELECT count(*) FROM visits")
        return cursor.fetchone()[0]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        # nomadpy requests the site to check a release, which is not a visit.
        is_check = self.headers.get("User-Agent", "").startswith("nomadpy-")
        try:
            count = count_visits(None if is_check else self.path)
            status, text = 200, f"You are visitor {count}.\n"
        except psycopg2.Error as error:
            self.log_error("%s", error)
            status, text = 500, "The database request failed.\n"
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())


ThreadingHTTPServer(("", 8000), Handler).serve_forever()
