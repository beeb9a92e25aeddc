"""The entry point for `python -m nomadpy`."""

import sys

from nomadpy.cli.main import main

sys.exit(main())
