"""The app of docs/guide/postgres.md. It records each visit in PostgreSQL."""

import os
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2


def record_visit(path):
    # The timeouts end a connection to a primary whose host is gone.
    connection = psycopg2.connect(
        os.environ["DATABASE_URL"], connect_timeout=3, keepalives_idle=5, tcp_user_timeout=10000
    )
    with closing(connection), connection, connection.cursor() as cursor:
        cursor.execute("INSERT INTO visits VALUES (%s); SELECT count(*) FROM visits", [path])
        return cursor.fetchone()[0]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        try:
            status, text = 200, f"You are visitor {record_visit(self.path)}.\n"
        except psycopg2.Error as error:
            self.log_error("%s", error)
            status, text = 500, "The database request failed.\n"
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())


ThreadingHTTPServer(("", 8000), Handler).serve_forever()
