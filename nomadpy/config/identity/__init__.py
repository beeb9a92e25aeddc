"""What ties a configured host to the machine that it runs on."""
