# The default drill's application, as people write one for Docker Compose. Never add a setting to make a step pass.
services:
  web:
    build: .
    x-nomadpy-expose: ledger.example:8080
    environment:
      DATABASE_URL: postgres://postgres:${DB_PASSWORD}@db/postgres
    volumes:
      - uploads:/uploads
    depends_on: [db, cache]

  worker:
    build:
      context: .
      dockerfile: worker.Dockerfile
    depends_on: [cache]

  db:
    image: 10.88.0.1:5000/postgres
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    volumes:
      - data:/var/lib/postgresql

  cache:
    image: redis:local

volumes:
  data:
  uploads:
