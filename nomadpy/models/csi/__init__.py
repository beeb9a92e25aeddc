"""CSI volumes, plugins and attachments."""
