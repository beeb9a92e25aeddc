version: "3.8"
services:
  member:
    hostname: "zk{{.Task.Slot}}"
    environment:
      SLOT: "{{.Task.Slot}}"
      SERVICE: "{{.Service.Name}}"
      TASK: "{{.Task.Name}}"
      NODE: "{{.Node.Hostname}} {{.Node.Platform.OS}}"
      ARCHITECTURE: "{{.Node.Platform.Architecture}}"
      STACK: '{{index .Service.Labels "com.docker.stack.namespace"}}'
      LABELS: '{{index .Service.Labels "tier"}}/{{index .Service.Labels "absent"}}/{{len .Service.Labels}}'
      JOINED: '{{join "-" .Service.Name .Task.Slot}}'
      PRINTED: '{{printf "%s:%v" .Task.Slot 80}} {{- print "a" 1 2}}'
      CONDITION: '{{if eq (index .Service.Labels "tier") "gold"}}yes{{else}}no{{end}}'
      LITERAL: '{{"{{"}} x }} $${HOME}'
    configs:
      - {source: identity, target: /etc/identity}
      - {source: login, target: /etc/login}
    secrets: [password]
    deploy:
      replicas: 2
      labels: {tier: gold}
  named:
    hostname: "{{.Service.Name}}-{{.Task.Slot}}"
  agent:
    hostname: "on-{{.Node.Hostname}}"
    environment:
      SLOT_AND_NODE: "{{.Task.Slot}} {{.Node.ID}}"
    deploy: {mode: global}
configs:
  identity: {file: identity.txt, template_driver: golang}
  login: {file: login.txt, template_driver: golang}
secrets:
  password: {file: password.txt}
x-probe:
  names: [zk1, zk2, zk3, templates_named-1, on-probe-host]
  commands:
    member:
      identity: cat /etc/identity
      login: cat /etc/login
