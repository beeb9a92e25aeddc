# Two services listen at the same port, and find each other by name.
name: shop
services:
  web:
    image: nomadpy/busybox:local
    command: sh -c 'wget -q -O /tmp/index.html http://catalog_api/ && cat /tmp/index.html && exec httpd -f -h /tmp'
    init: true
    ports:
      - "18080:80"
    depends_on:
      catalog_api:
        condition: service_healthy
    deploy:
      replicas: 2
      placement:
        max_replicas_per_node: 1
      resources:
        limits: {memory: 32M}
  catalog_api:
    image: nomadpy/busybox:local
    build: ./api
    command: [sh, -c, "echo ${STOCK:-12} chairs > /tmp/index.html; exec httpd -f -h /tmp"]
    init: true
    mem_limit: 32m
    healthcheck:
      test: wget -q -O /dev/null http://catalog_api/
      interval: 1s
      start_period: 1m
