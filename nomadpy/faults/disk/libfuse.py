"""Import mfusepy with libfuse 3. On its own it prefers libfuse 2, which rejects the fault file system's mount options."""

import os

os.environ["FUSE_LIBRARY_NAME"] = "fuse3"

import mfusepy  # type: ignore[import-untyped]

__all__ = ["mfusepy"]
