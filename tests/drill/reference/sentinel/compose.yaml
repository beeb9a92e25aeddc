# Redis with Sentinel, and a web service that finds the primary through it. Never add a setting to make a step pass.
x-redis: &redis
  image: redis:local
  restart: unless-stopped

x-replica: &replica
  <<: *redis
  command: redis-server --protected-mode no --appendonly yes --replicaof redis-1 6379
  depends_on: [redis-1]

x-sentinel: &sentinel
  <<: *redis
  # Sentinel rewrites its configuration, so it works on a copy.
  command: sh -c 'cp -n /etc/sentinel.conf /data/ && exec redis-server /data/sentinel.conf --sentinel'
  volumes:
    - ./sentinel.conf:/etc/sentinel.conf:ro
  depends_on: [redis-1, redis-2, redis-3]

services:
  redis-1:
    <<: *redis
    command: redis-server --protected-mode no --appendonly yes
    volumes: ["redis-1:/data"]
  redis-2:
    <<: *replica
    volumes: ["redis-2:/data"]
  redis-3:
    <<: *replica
    volumes: ["redis-3:/data"]

  sentinel-1: *sentinel
  sentinel-2: *sentinel
  sentinel-3: *sentinel

  web:
    build: ./web
    init: true
    restart: unless-stopped
    x-nomadpy-expose: sentinel.example:8080
    depends_on: [sentinel-1, sentinel-2, sentinel-3]

volumes:
  redis-1:
  redis-2:
  redis-3:
