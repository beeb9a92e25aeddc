# Like a plain Node.js or Go server, this one exits at once on SIGTERM. Never add a setting to make the step pass.
services:
  shop:
    build: .
    init: true
    x-nomadpy-expose: payments.example:8080
    depends_on: [books]

  books:
    image: redis:local
