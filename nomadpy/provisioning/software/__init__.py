"""What the CLI installs on hosts: the locked runtime, and this version of nomadpy."""
