"""The entry point for `nomadpy` and `python -m nomadpy`."""

import sys


def main() -> int:
    """Run the CLI, and return its exit code."""
    if sys.argv[1:2] == ["agent"]:
        # Loading the CLI takes long enough for a reload to arrive.
        from nomadpy.runtime.event_loop import reload_signal

        reload_signal.hold()
    from nomadpy.cli.main import main as run_command

    return run_command()


if __name__ == "__main__":
    sys.exit(main())
