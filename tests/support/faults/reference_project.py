"""The Django and WordPress reference applications as projects on one host, which costs much less than a lab."""

import functools
import json
import os
import secrets
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support.compose_site import App
from tests.support.drill.production_image import build_stock_images
from tests.support.drill.reference_applications import FILES, Django, WordPress

OPTIONS = {"write": "POST /items?number=$CHAOS_ID", "verify": "GET /items", "verify-timeout": "10s"}
WORDPRESS_SETUP = (
    "POST /wp-admin/install.php?step=2 weblog_title=Shop&user_name=owner&admin_email=owner@example.org"
    "&admin_password=preview&admin_password2=preview&pw_weak=1"
)


class _BuildHost:
    """What the image builders need from a lab host, on the user's Docker daemon of a site."""

    def __init__(self, site, home):
        self._environment = os.environ | site.environment
        self.home = home

    def feed(self, command, stdin):
        subprocess.run(
            ["sh", "-c", command], stdin=stdin, cwd=self.home, env=self._environment, check=True
        )

    def run(self, command):
        self.feed(command, subprocess.DEVNULL)


@functools.cache
def _build_images(site, application):
    with tempfile.TemporaryDirectory() as home:
        host = _BuildHost(site, Path(home))
        if application is Django:
            build_stock_images(host)
        application.build_images(host)


def _project(site, directory, application, options):
    _build_images(site, application)
    app = App(site, directory)
    app.timeout_s = 2400
    shutil.copytree(FILES / application.__name__.lower(), directory, dirs_exist_ok=True)
    app.write(".env", f"PASSWORD={secrets.token_hex()}\n")
    app.write("nomadpy-chaos.yaml", json.dumps(options))
    return app


def django_project(site, directory):
    return _project(site, directory, Django, OPTIONS)


def wordpress_project(site, directory):
    return _project(site, directory, WordPress, OPTIONS | {"setup": WORDPRESS_SETUP})
