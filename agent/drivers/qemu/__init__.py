"""The `qemu` driver."""
