"""The framework that commands are built on: flags, help, completion and output."""
