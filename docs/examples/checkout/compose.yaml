name: checkout

services:
  shop:
    build: .
    command: python3 /app.py shop
    init: true
    restart: unless-stopped
    x-nomadpy-expose: checkout.example.org:8000

  bank:
    build: .
    command: python3 /app.py bank
    init: true
    restart: unless-stopped
    expose: [8000]
