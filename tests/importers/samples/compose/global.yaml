version: "3.9"
name: watch
services:
  agent:
    image: nomadpy/busybox:local
    command: sh -c 'echo watching $$NODE; exec sleep 600'
    stop_grace_period: 1s
    environment:
      - NODE={{.Node.Hostname}}
    deploy:
      mode: global
      placement:
        constraints:
          - node.platform.os == linux
          - node.labels.disk-kind != tape
          - node.role == worker
      update_config: {parallelism: 2, delay: 2s, failure_action: rollback}
      rollback_config: {parallelism: 1}
      resources:
        reservations: {cpus: "0.05", memory: 16M}
        limits: {memory: 32M}
