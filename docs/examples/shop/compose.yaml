# compose.yaml
name: shop

services:
  web:
    build: .
    init: true
    restart: unless-stopped
    environment:
      GREETING: ${GREETING:-Hello}
    depends_on: [redis]
    deploy:
      replicas: 2
    x-nomadpy-expose: shop.example.org:8000

  redis:
    image: redis:7
    restart: unless-stopped
    command: redis-server --appendonly yes
    volumes:
      - data:/data

volumes:
  data:
