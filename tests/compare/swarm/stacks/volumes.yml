version: "3.8"
services:
  db:
    environment:
      LINE: "slot {{.Task.Slot}} round ${ROUND}"
    volumes:
      - slot:/slot
      - shared:/shared
      - service:/service
      - task:/task
      - {type: volume, source: target, target: "/target/{{.Task.Slot}}"}
    command: &write
      - sh
      - -c
      - for d in /slot /shared /service /task /target/*; do echo $$LINE >> $$d/lines; done 2>/dev/null; exec sleep 3600
    deploy: {replicas: 2}
  other:
    environment:
      LINE: "other round ${ROUND}"
    volumes: ["service:/service", "node:/shared"]
    command: *write
volumes:
  slot: {name: "data-{{.Task.Slot}}"}
  service: {name: "{{.Service.Name}}-files"}
  task: {name: "scratch-{{.Task.ID}}"}
  node: {name: "cache-{{.Node.Hostname}}"}
  shared: {}
  target: {}
x-probe:
  rounds: 2
  commands:
    db:
      slot: cat /slot/lines
      shared: busybox sort /shared/lines
      service: busybox sort /service/lines
      task: cat /task/lines
      target: ls /target
    other:
      service: cat /service/lines
      node: cat /shared/lines
