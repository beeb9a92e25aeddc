name: vault
services:
  reader:
    image: nomadpy/busybox:local
    restart: "no"
    user: "1000"
    mem_limit: 32m
    command: [sh, -c, 'echo "$$(cat /run/secrets/password) $$(cat /etc/page.tpl) $$(cat /run/secrets/token) $$LITERAL"']
    environment:
      LITERAL: $${NOMAD_JOB_NAME} %{x} café
    secrets:
      - source: db_password
        target: password
        uid: "1000"
        mode: 0400
      - token
    configs:
      - {source: page, target: /etc/page.tpl}
secrets:
  db_password:
    file: ./password.txt
  token:
    external: true
configs:
  page:
    content: |
      {{ .Title }} $${NOMAD_DC}
