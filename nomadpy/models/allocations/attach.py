"""The exec command that starts a Docker task with `attach = true` and connects to its main process."""

ATTACH_COMMAND = ["nomadpy:attach"]
