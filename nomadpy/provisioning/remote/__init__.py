"""What the operations over SSH share: connections, checks and setup steps."""
