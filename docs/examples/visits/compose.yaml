# compose.yaml
name: visits
services:
  web:
    build: .
    init: true
    restart: always
    deploy:
      replicas: 2
    healthcheck:
      test: [CMD, bash, -c, "</dev/tcp/127.0.0.1/8000"]
      interval: 5s
    x-nomadpy-expose: visits.example.org:8000
    x-nomadpy-secret-env: [DATABASE_URL]
