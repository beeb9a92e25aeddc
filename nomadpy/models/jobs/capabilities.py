"""The Linux capabilities that tasks get by default."""

DEFAULT_CAPS = (
    "audit_write chown dac_override fowner fsetid kill mknod net_bind_service setfcap setgid setpcap setuid sys_chroot"
).split()
