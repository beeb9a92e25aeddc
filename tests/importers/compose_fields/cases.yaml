# Each case is part of a Compose file. `service` is merged into its service `a`, which has an image.
# The files `f`, `.env`, `base.yaml` and `sub/compose.yaml` exist.

# Every field changes the result, and nothing stops the deployment.
converted:
  - name: other
  - include: [{path: sub/compose.yaml, project_directory: ., env_file: f}]
  - service: {extends: {file: base.yaml, service: base}}
  - service: {command: [a], entrypoint: [b], user: u, working_dir: /w, init: true, tty: true, stdin_open: true, read_only: true}
  - service: {environment: {A: b}, env_file: [{path: absent, required: false}, {path: f}], labels: {a: b}, hostname: h}
  - service: {label_file: f}
  - service: {cap_add: [NET_ADMIN], cap_drop: [CHOWN], group_add: [g], security_opt: [no-new-privileges], privileged: true, runtime: r}
  - service: {dns: [192.0.2.1], dns_opt: [rotate], dns_search: [example.org], extra_hosts: ["h:192.0.2.1"], container_name: c}
  - service: {cpus: 2, mem_limit: 1g, mem_reservation: 128m, pids_limit: 9, shm_size: 1g, sysctls: {a: b}, tmpfs: [/t]}
  - service: {cpu_shares: 512, ulimits: {nofile: {soft: 1, hard: 2}}, logging: {driver: local, options: {a: b}}, platform: linux/arm64}
  - service: {stop_signal: SIGINT, stop_grace_period: 3s, restart: always, scale: 2, network_mode: none}
  - service: {pull_policy: refresh, pull_refresh_after: 2h}
  - service: {devices: [{source: /dev/a, target: /dev/b, permissions: r}]}
  - service: {gpus: [{count: 2, capabilities: [video]}, {device_ids: ["0", "1"]}]}
  - service: {healthcheck: {test: [CMD, a], interval: 1s, timeout: 2s, retries: 5, start_period: 9s}}
  - service: {healthcheck: {disable: true}, expose: [80]}
  - service: {ports: [{target: 80, published: 81, protocol: udp, mode: host, host_ip: 127.0.0.1}]}
  - service: {post_start: [{command: a, user: u, working_dir: /w, environment: {A: b}}]}
  - service: {pre_stop: [{command: a, user: u, working_dir: /w, environment: {A: b}}]}
  - service: {pre_start: [{per_replica: true}]}
  - services: {b: {profiles: [debug]}}
  - service: {depends_on: {b: {condition: service_healthy}, absent: {required: false}}, links: ["b:alias"], volumes_from: [b]}
    services: {b: {image: i, volumes: [/v]}}
  - service:
      build:
        context: sub
        dockerfile: Other
        args: {A: b}
        labels: {a: b}
        additional_contexts: {a: sub}
        target: t
        network: host
        shm_size: 1g
        no_cache: true
        no_cache_filter: [t]
        pull: true
        extra_hosts: {h: 192.0.2.1}
        ssh: [default]
        secrets: [{source: s, target: t}]
    secrets: {s: {environment: SET}}
  - service: {build: {dockerfile_inline: FROM i}}
  - service:
      deploy:
        replicas: 2
        labels: {a: b}
        endpoint_mode: dnsrr
        placement: {constraints: [node.labels.a==b], preferences: [{spread: node.labels.a}], max_replicas_per_node: 1}
        resources:
          limits: {memory: 1g, pids: 9}
          reservations: {cpus: 1, memory: 64m, devices: [{capabilities: [gpu], count: 2}, {capabilities: [gpu], device_ids: ["0", "1"]}]}
        restart_policy: {condition: on-failure, delay: 1s, max_attempts: 2, window: 1m}
  - service: {deploy: {mode: global, resources: {limits: {cpus: 2}}}}
  - service: {restart: always, scale: 3, deploy: {update_config: {parallelism: 2, order: start-first, failure_action: pause, delay: 9s}}}
  - service: {restart: always, deploy: {update_config: {monitor: 9s}}}
  - service: {volumes: [{source: v, target: /v, volume: {nocopy: true, subpath: s}}, {source: v, target: /w, read_only: true}]}
    volumes: {v: {name: other}}
  - service: {volumes: [{type: tmpfs, target: /t, tmpfs: {size: 1m, mode: 0700}}]}
  - service: {volumes: ["v:/v", "w:/w"]}
    volumes: {v: {external: {name: other}}, w: {driver_opts: {type: nfs, o: addr=nas.test, device: ":/a"}}}
  - service: {secrets: [{source: s, target: t, uid: "1", gid: "2", mode: 0400}, e, x]}
    secrets: {s: {file: f}, e: {environment: SET}, x: {external: true}}
  - service: {configs: [{source: c, target: /other, uid: "1", gid: "2", mode: 0400}, e, x, t]}
    configs: {c: {file: f}, e: {environment: SET}, x: {external: true}, t: {content: a}}
  - service: {networks: {m: {aliases: [other]}, x: }}
    networks: {m: , x: {external: true}}
  - networks: {default: {internal: true}}
  - jobs: {j: {image: i, triggers: {manual: false, schedule: [{cron: "0 3 * * *", timezone: Europe/Paris, concurrency: queue}]}}}

# The last field of each case stops the deployment.
rejected:
  - models: {m: {model: a}}
  - service: {models: [m]}
  - service: {provider: {type: a}}
  - service: {cgroup: host}
  - service: {ipc: host}
  - service: {pid: host}
  - service: {uts: host}
  - service: {userns_mode: host}
  - service: {isolation: hyperv}
  - service: {credential_spec: {file: f}}
  - service: {cpu_rt_period: 1}
  - service: {cpu_rt_runtime: 1}
  - service: {device_cgroup_rules: ["c 1:3 r"]}
  - service: {domainname: example.org}
  - service: {external_links: [other]}
  - service: {mac_address: "02:00:00:00:00:01"}
  - service: {oom_kill_disable: true}
  - service: {storage_opt: {size: 1g}}
  - service: {umask: "0077"}
  - service: {use_api_socket: true}
  - service: {env_file: [{path: f, format: raw}]}
  - service: {build: {context: ., entitlements: [network.host]}}
  - service: {build: {context: ., privileged: true}}
  - service: {build: {context: ., ulimits: {nofile: 1}}}
  - service: {post_start: [{command: a, privileged: true}]}
  - service: {pre_stop: [{command: a, privileged: true}]}
  - service: {gpus: [{driver: cdi}]}
  - service: {gpus: [{options: {a: b}}]}
  - service: {deploy: {resources: {reservations: {devices: [{capabilities: [gpu], driver: cdi}]}}}}
  - service: {deploy: {resources: {reservations: {devices: [{capabilities: [gpu], options: {a: b}}]}}}}
  - service: {deploy: {resources: {reservations: {generic_resources: [a]}}}}
  - service: {volumes: [{type: image, source: i, target: /i, image: {subpath: s}}]}
  - service: {volumes: [{type: bind, source: /a, target: /a, bind: {propagation: shared}}]}
  - service: {volumes: [{type: bind, source: /a, target: /a, bind: {recursive: disabled}}]}
  - service: {volumes: [{type: bind, source: ./absent, target: /a, bind: {create_host_path: false}}]}
  - service: {networks: {default: {driver_opts: {a: b}}}}
  - service: {networks: {default: {interface_name: eth1}}}
  - service: {networks: {default: {ipv4_address: 192.0.2.1}}}
  - service: {networks: {default: {ipv6_address: "2001:db8::1"}}}
  - service: {networks: {default: {link_local_ips: [169.254.0.9]}}}
  - service: {networks: {default: {mac_address: "02:00:00:00:00:01"}}}
  - service: {networks: {default: {use_service_name_alias: false}}}
  - networks: {default: {driver: macvlan}}
  - networks: {default: {driver_opts: {a: b}}}
  - networks: {default: {enable_ipv4: false}}
  - networks: {default: {enable_ipv6: true}}
  - networks: {default: {ipam: {config: [{subnet: 192.0.2.0/24}]}}}
  - networks: {default: {ipam: {driver: other}}}
  - networks: {default: {ipam: {options: {a: b}}}}
  - {service: {volumes: ["v:/v"]}, volumes: {v: {driver: other}}}
  - {service: {secrets: [s]}, secrets: {s: {file: f, driver: other}}}
  - {service: {secrets: [s]}, secrets: {s: {file: f, driver_opts: {a: b}}}}
  - {service: {secrets: [s]}, secrets: {s: {file: f, template_driver: golang}}}
  - {service: {configs: [c]}, configs: {c: {file: f, template_driver: golang}}}
  - jobs: {j: {image: i, triggers: {schedule: [{cron: "0 3 * * *", missed_fires: skip}]}}}

# The last field of each case changes nothing, and cannot affect data, access or whether the application works.
harmless:
  # Descriptions, and settings of Docker's own tools
  - version: "3"
  - service: {annotations: {a: b}}
  - service: {attach: false}
  - service: {develop: {watch: [{action: sync, path: .}]}}
  - service: {ports: [{target: 80, name: web}]}
  - service: {ports: [{target: 80, app_protocol: http}]}
  - service: {volumes: [{target: /v, volume: {labels: {a: b}}}]}
  - {service: {volumes: ["v:/v"]}, volumes: {v: {labels: {a: b}}}}
  - {service: {secrets: [s]}, secrets: {s: {file: f, labels: {a: b}}}}
  - {service: {secrets: [s]}, secrets: {s: {file: f, name: other}}}
  - {service: {configs: [c]}, configs: {c: {file: f, labels: {a: b}}}}
  - {service: {configs: [c]}, configs: {c: {file: f, name: other}}}
  - {service: {secrets: [s]}, secrets: {s: {external: {name: other}}}}
  - {service: {configs: [c]}, configs: {c: {external: {name: other}}}}
  - networks: {default: {labels: {a: b}}}
  - networks: {default: {name: other}}
  - networks: {default: {attachable: true}}
  - networks: {default: {external: {name: other}}}
  - service: {networks: {default: {priority: 1}}}
  - service: {networks: {default: {gw_priority: 1}}}
  - service: {volumes: [{type: bind, source: /a, target: /a, consistency: cached}]}
  - service: {volumes: [{type: bind, source: /a, target: /a, bind: {selinux: z}}]}
  # Performance tuning
  - service: {blkio_config: {weight: 10}}
  - service: {cgroup_parent: a}
  - service: {cpu_count: 1}
  - service: {cpu_percent: 1}
  - service: {cpu_period: 1}
  - service: {cpu_quota: 1}
  - service: {cpuset: "0"}
  - service: {mem_swappiness: 1}
  - service: {memswap_limit: 1g}
  - service: {oom_score_adj: 1}
  # The pace of rollouts
  - service: {healthcheck: {test: a, start_interval: 1s}}
  - service: {deploy: {rollback_config: {parallelism: 2}}}
  - service: {restart: always, deploy: {update_config: {delay: 1s, max_failure_ratio: 0.5}}}
  - {services: {b: {image: i}}, service: {depends_on: {b: {condition: service_started, restart: true}}}}
  # Where a build's results go
  - service: {build: {context: ., cache_from: [a]}}
  - service: {build: {context: ., cache_to: [a]}}
  - service: {build: {context: ., isolation: a}}
  - service: {build: {context: ., platforms: [linux/arm64]}}
  - service: {build: {context: ., provenance: true}}
  - service: {build: {context: ., sbom: true}}
  - service: {build: {context: ., tags: [a]}}
  - {secrets: {s: {environment: SET}}, service: {build: {secrets: [{source: s, uid: "1"}]}}}
  - {secrets: {s: {environment: SET}}, service: {build: {secrets: [{source: s, gid: "1"}]}}}
  - {secrets: {s: {environment: SET}}, service: {build: {secrets: [{source: s, mode: 0400}]}}}
