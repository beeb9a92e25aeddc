"""The flags and help of the commands that read a snapshot."""

from nomadpy.cli.core.flags import text
from nomadpy.local.snapshots import KEY_VARIABLE

KEY_FLAG = text(
    "backup-key",
    f"The snapshot's key file, or a recovery file. Overrides {KEY_VARIABLE} and your saved keys.",
    "path",
)
SOURCE_FLAGS = (
    KEY_FLAG,
    text("config", "A server's configuration, to read the key files and S3 settings from.", "path"),
)
SOURCE_HELP = (
    "The snapshot is a file, an s3://BUCKET/KEY URL, or s3://BUCKET/PREFIX/ for the newest backup there. Without\n"
    "-config, S3 settings come from the AWS environment variables (such as AWS_ENDPOINT_URL) and ~/.aws."
)
