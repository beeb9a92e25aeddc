"""The `java` driver."""
