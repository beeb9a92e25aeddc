version: "3.8"

services:
  radicale:
    image: ${IMAGE}
    ports:
      - "5232:5232"
    volumes:
      - data:/var/lib/radicale
    configs:
      - source: config
        target: /etc/radicale/config
    secrets:
      - source: users
        uid: "2999"
        mode: 0400
    networks: [dav]
    healthcheck:
      test: curl -f http://localhost:5232/.web/ || exit 1
      interval: 10s
      retries: 3
    deploy:
      replicas: 1
      resources:
        limits:
          memory: 256M
      restart_policy:
        condition: on-failure
      update_config:
        order: stop-first
        failure_action: rollback

configs:
  config:
    file: ./radicale.conf

secrets:
  users:
    file: ./users

networks:
  dav:
    driver: overlay

volumes:
  data:
