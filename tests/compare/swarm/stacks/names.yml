version: "3.8"
services:
  api:
    networks:
      front: {aliases: [backend]}
      back: {}
    deploy: {replicas: 2}
  main_db:
    hostname: db_host
    networks: [back]
    deploy: {endpoint_mode: dnsrr}
  client:
    hostname: visitor
    networks: [front]
networks:
  front: {}
  back: {}
x-probe:
  names:
    - api
    - tasks.api
    - names_api
    - tasks.names_api
    - backend
    - main_db
    - names_main_db
    - tasks.names_main_db
    - db_host
    - visitor
    - names_absent
