"""Install and update private copies of programs."""

import os
import shutil


def install_copy(program, path):
    """Replace the file by renaming, as dpkg does, so that running processes keep the old one."""
    shutil.copy(shutil.which(program, path=f"/usr/sbin:{os.defpath}"), f"{path}.new")
    os.replace(f"{path}.new", path)
    return str(path)
