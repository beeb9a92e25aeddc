version: "3.8"
services:
  app:
    user: "65534:65534"
    working_dir: /tmp
    read_only: true
    extra_hosts: ["outside:192.0.2.9"]
    sysctls: {net.core.somaxconn: "777"}
    ulimits:
      nofile: {soft: 1000, hard: 2000}
    cap_drop: [CHOWN]
    environment: {NUMBER: 1, EMPTY: ""}
    volumes:
      - {type: tmpfs, target: /cache, tmpfs: {size: 1048576}}
    configs: [plain]
    secrets:
      - password
      - {source: key, target: private, uid: "65534", gid: "65534", mode: 0400}
configs:
  plain: {file: identity.txt}
secrets:
  password: {file: password.txt}
  key: {file: password.txt}
x-probe:
  commands:
    app:
      user: id -u; id -g; pwd
      read_only: busybox touch /tmp/file 2>&1
      extra_hosts: busybox awk '$$2 == "outside" {print $$1}' /etc/hosts
      sysctl: cat /proc/sys/net/core/somaxconn
      open_files: ulimit -n; ulimit -Hn
      capabilities: busybox grep CapBnd /proc/self/status
      tmpfs: busybox df -k /cache | busybox awk 'NR == 2 {print $$2}'
      modes: busybox stat -c '%n %a' /plain /run/secrets/*
      owner: busybox stat -c %u:%g /run/secrets/private
      default_owner: busybox stat -c %u:%g /plain /run/secrets/password
      contents: cat /plain /run/secrets/private
