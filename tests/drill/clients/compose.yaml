name: held
services:
  clients:
    build: .
    init: true
    restart: always
    x-nomadpy-secret-env: [DATABASE_URL]
    deploy: {placement: {constraints: [node.hostname==console]}}
